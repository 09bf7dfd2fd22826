#!/bin/bash
# Records the public interface and the stored objects of a release in the current directory.
# Usage: capture.sh BUILD IMAGE_TAG LAB_ID, where BUILD has the release's binaries and source/.
# `cargo xtask compat record` runs it against a lab of three nodes.
set -euo pipefail
binaries=$1 tag=$2 lab=$3
source=$binaries/source
chart=$source/charts/ferrolb

# From the source tree and the binaries.
for program in controller speaker proxy; do
  env -i "$binaries/ferrolb-$program" --help > $program-help.txt
done
env -i "$binaries/ferrolb-speaker" control-plane --help > control-plane-help.txt
plugin_help() { # the words of a command; prints its help and that of its subcommands
  local help subcommand
  help=$(env -i "$binaries/kubectl-ferrolb" "$@" --help)
  echo "\$ kubectl ferrolb" "$@" --help
  echo "$help"
  for subcommand in $(awk '/^$/{on=0} on && $1 != "help"{print $1} /^Commands:/{on=1}' <<< "$help"); do
    plugin_help "$@" "$subcommand"
  done
}
plugin_help > plugin-help.txt
no_prose='del(.. | .description? | strings)'
for crd in "$chart"/crds/*.yaml; do
  yq -y "$no_prose" "$crd" > "$(basename "$crd")"
done
yq -y "$no_prose" "$chart/values.schema.json" > values.schema.yaml
yq -y . "$chart/values.yaml" > values.yaml
for file in annotation datapath control_plane; do
  sed '/^mod tests {/q' "$source/crds/src/$file.rs" |
    grep -oP '"\K((status\.)?ferrolb\.|metallb\.|kube-vip\.|lbipam\.cilium\.|io\.cilium/)[^"]+'
done > annotations.txt
grep -oP '^\| `\Kferrolb_\w+' "$source/docs/appendix/metrics.md" > metrics.txt
grep -oP '^ +"\K/[a-z/]+(?=" =>)' "$source/runtime/src/admin.rs" > routes.txt
(
  cd "$source"
  awk -F'"' '/^impl /{split($0, words, " ")} /Self::.* => "[A-Z][A-Za-z0-9]*",/{print words[2], $2}' \
    core/src/{membership/rejected,membership/roster,wire}.rs \
    runtime/src/error.rs speaker/src/socket.rs
  grep -oP 'Outcome::.* => "\K\w+' controller/src/metrics.rs | sed 's/^/Outcome /'
  sed -n '/^pub enum Fallback/,/^}/p' crds/src/datapath.rs | grep -oP '^    \K[A-Z]\w+' | sed 's/^/Fallback /'
  grep -hoP '(^\| |^|, )`\K[A-Z]\w+(?=`( \||[,.]))' docs/reasons.md docs/appendix/findings.md | sed 's/^/Code /'
) | sort -u > reasons.txt

# From a running installation.
service() { # name, port, annotations, extra spec
  kubectl create -f - <<< "
apiVersion: v1
kind: Service
metadata: {name: $1, annotations: {${3:-}}}
spec: {type: LoadBalancer, allocateLoadBalancerNodePorts: false, selector: {app: web}, ports: [{port: $2, targetPort: 8080}], ${4:-}}"
}
helm install ferrolb "$chart" -n ferrolb-system --create-namespace --wait --set-string "image.tag=$tag" \
  --set serviceFinalizer=true,controller.replicas=1,speaker.failoverProfile=relaxed
kubectl create -f - <<< '
apiVersion: ferrolb.io/v1alpha1
kind: AddressPool
metadata: {name: home}
spec: {addresses: [192.0.2.220-192.0.2.229, "2001:db8::220/124"], quarantine: 1h}
---
apiVersion: ferrolb.io/v1alpha1
kind: AddressPool
metadata: {name: restricted}
spec:
  addresses: [192.0.2.240/29]
  exclude: [192.0.2.240]
  autoAssign: false
  avoidBuggyIPs: true
  conflictDetection: None
  sharing: CrossNamespace
  allocation:
    priority: 10
    namespaces: [default]
    namespaceSelectors: [{matchLabels: {kubernetes.io/metadata.name: default}}]
    serviceSelectors: [{matchExpressions: [{key: tier, operator: NotIn, values: [internal]}]}]
    maxPerNamespace: 5
  layer2:
  - name: lan
    interfaces: [eth0]
    serviceSelectors: [{matchLabels: {io.kubernetes.service.namespace: default}}]
    nodeSelectors: [{matchLabels: {kubernetes.io/os: linux}}]
    preferredNodes: [{weight: 50, selector: {matchLabels: {kubernetes.io/hostname: n1}}}]
---
apiVersion: ferrolb.io/v1alpha1
kind: AddressClaim
metadata: {name: 192.0.2.228}
spec: {address: 192.0.2.228, reserved: true, reservedFor: [{namespace: default, name: reserved}]}
---
apiVersion: ferrolb.io/v1alpha1
kind: AddressClaim
metadata: {name: 192.0.2.229}
spec: {address: 192.0.2.229, reserved: true}'
# The lab's router refuses the first peer's sessions. The second peer selects no node, and has all other fields.
kubectl create -f - <<< '
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: router, labels: {site: home}}
spec: {address: 192.0.2.1, asn: 64512, localASN: 64513}
---
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: spare}
spec:
  address: 192.0.2.2
  port: 1179
  asn: 4200000000
  localASN: 4200000000
  nodeSelectors: [{matchLabels: {kubernetes.io/hostname: n4}}]
  nextHops: [192.0.2.251]
  passwordKey: spare
  families: [IPv4]
  holdTimeSeconds: 30
  keepaliveSeconds: 5
  multihop: true
  sourceAddress: 192.0.2.14
  routerID: 192.0.2.14
  bfd: {receiveIntervalMs: 100, transmitIntervalMs: 200, multiplier: 4, passive: true, minimumTTL: 250}
---
apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata: {name: restricted}
spec:
  pools: [restricted]
  poolSelectors: [{matchLabels: {routed: "true"}}]
  peers: [spare]
  peerSelectors: [{matchLabels: {site: home}}]
  nodeSelectors: [{matchLabels: {kubernetes.io/os: linux}}]
  aggregationLength: 29
  aggregationLengthV6: 124
  communities: ["65000:100", no-export, "65000:1:100"]
  localPreference: 200
---
apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata: {name: selected}
spec:
  pools: [restricted]
  peers: [router]
  serviceSelectors: [{matchExpressions: [{key: io.kubernetes.service.name, operator: In, values: [restricted]}]}]'
service deleted 80
service dual-stack 80 '' 'ipFamilyPolicy: RequireDualStack'
service reserved 80
service restricted 80 'ferrolb.io/address-pool: restricted' 'loadBalancerClass: ferrolb.io/layer2'
# One Service per spelling of each annotation. Ignoring the annotation would change its result.
n=0
while read -r key; do
  n=$((n + 1))
  case $key in
    */sharing-key | */allow-shared-ip) service shared-$n $n "$key: shared" ;;
    */address-pool) service pending-$n 80 "$key: missing" ;;
    */load-balancer-ips | */loadBalancerIPs) service pending-$n 80 "$key: 192.0.2.199" ;;
  esac
done < annotations.txt
for node in n1 n2; do
  kubectl annotate --overwrite addressclaim 192.0.2.228 ferrolb.io/move-to=$node
  kubectl wait addressclaim 192.0.2.228 --for=jsonpath='{.status.owner.node}'=$node
done
kubectl delete service deleted
# Add lower addresses, so that allocating again would give a different result.
kubectl patch addresspool home --type=merge -p '{"spec": {"addresses": ["192.0.2.200-192.0.2.229", "2001:db8::200/120"]}}'
sleep 10

{
  kubectl get secret -n ferrolb-system ferrolb-gossip -o json
  kubectl get addresspools,services,addressclaims,bgppeers,bgpadvertisements \
    --field-selector metadata.name!=kubernetes -o json | jq '.items[]'
} | jq -s . > objects.json
pod=$(kubectl get pods -n ferrolb-system -l app.kubernetes.io/component=controller -o jsonpath='{.items[0].metadata.name}')
controller() { kubectl get --raw "/api/v1/namespaces/ferrolb-system/pods/$pod:7980/proxy$1"; }
on() { ip netns exec "fl-$lab-$1" curl -fsS --noproxy '*' "http://127.0.0.1:$2"; }
speaker() { on n1 "7981$1"; }
for program in controller speaker; do
  $program /debug/state | jq . > $program-state.json
  $program /metrics > $program-metrics.txt
done

# With the datapath, and one endpoint on each node.
kubectl create -f - <<< '
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "ferrolb.test/testapp:1", args: [serve]}]}'
kubectl rollout status daemonset/web --timeout=5m
helm upgrade ferrolb "$chart" -n ferrolb-system --wait --reuse-values --set datapath.enabled=true
kubectl annotate service restricted ferrolb.io/datapath=false
kubectl wait service dual-stack --for=condition=ferrolb.io/Datapath --timeout=2m
sleep 10
on n1 7983/metrics > proxy-metrics.txt
kubectl get lease -n ferrolb-system ferrolb-proxy-n1 -o json > proxy-lease.json
kubectl get nodestates -o json | jq .items > node-states.json

plugin() { # arguments, standard input
  local output code=0
  output=$("$binaries/kubectl-ferrolb" $1 <<< "${2:-}") || code=$?
  jq -n --arg arguments "$1" --arg input "${2:-}" --argjson code $code --argjson output "${output:-null}" '$ARGS.named'
}
pool() { echo "{apiVersion: ferrolb.io/v1alpha1, kind: AddressPool, metadata: {name: $1}, spec: {addresses: [$2]}}"; }
{
  # First, so that the reports have a last move. A VIP pinned to n1 would make undrain wait for the hold-down.
  plugin 'move reserved n3 -o json'
  plugin 'move reserved n2 --pin -o json'
  plugin 'status -o json'
  plugin 'status -n kube-system -o json'
  plugin 'explain reserved -o json'
  plugin 'explain 192.0.2.229 -o json'
  plugin "explain $(kubectl get services -o name | grep -m1 -o 'pending-.*') -o json"
  plugin 'explain missing -o json'
  plugin 'doctor -o json'
  plugin 'diff -f - -o json' "$(pool more 192.0.2.64/28)"
  plugin 'diff -f - -o json' "$(pool restricted 192.0.2.64/28)"
  plugin 'diff -f - -o json' "$(pool home 192.0.2.300)"
  plugin 'drain n1 -o json'
  plugin 'undrain n1 -o json'
  plugin 'drain missing -o json'
  plugin 'migrate metallb -f - -o json' "$(cat "$source/tests/samples/metallb/resources.yaml")"
  plugin 'unknown'
} | jq -s . > plugin.json

# The control plane VIP: two manifests with their key, then the DaemonSet's pods. The nodes have no API server.
print="control-plane --address 192.0.2.10,2001:db8::10 --key-file control-plane-key.txt -o json"
{
  plugin "$print --daemonset --image ghcr.io/ferrolb/ferrolb-speaker:$tag"
  plugin "$print --seed 192.0.2.11,192.0.2.12:7975 --interface eth* --api-server-port 6444 --take-over"
} | jq -s . > control-plane-manifests.json
kubectl label nodes --all node-role.kubernetes.io/control-plane=true
jq '.[0].output' control-plane-manifests.json | kubectl create -f -
kubectl rollout status -n kube-system daemonset/ferrolb-control-plane --timeout=2m
sleep 10
for node in n1 n2 n3; do
  metrics=$(on $node 7977/metrics)
  if grep -qxF 'ferrolb_control_plane_owner{family="IPv4"} 1' <<< "$metrics"; then
    echo "$metrics" > control-plane-metrics.txt
    on $node 7976/debug/state | jq . > control-plane-state.json
  fi
done
# What the plugin reads from the API server, and what it makes of that.
pods=$(kubectl get pods -n kube-system -l app.kubernetes.io/name=ferrolb-control-plane -o json | jq .items)
for pod in $(jq -r '.[].metadata.name' <<< "$pods"); do
  kubectl get --raw "/api/v1/namespaces/kube-system/pods/$pod:7977/proxy/metrics" | jq -Rs --arg pod "$pod" '{($pod): .}'
done | jq -s --argjson pods "$pods" \
  --argjson nodes "$(kubectl get nodes -o json | jq '.items | map({metadata, status: {conditions: .status.conditions}})')" \
  --argjson status "$(plugin 'status -o json' | jq .output.controlPlane)" \
  '$ARGS.named + {metrics: add}' > control-plane-pods.json
kubectl delete -n kube-system daemonset/ferrolb-control-plane

# What is stored about a node's own address, a changed IPv6 prefix and a missing default route.
kubectl create -f - <<< "$(pool own 192.0.2.13 | yq '.spec.autoAssign = false')"
kubectl create -f - <<< "$(pool following '"2001:db8:f::200/124"' | yq '.spec += {autoAssign: false, followPrefix: true}')"
slaac() { # verb, prefix, preferred lifetime
  for n in 1 2 3; do
    ip -n "fl-$lab-n$n" address "$1" "2001:db8:$2::1$n/64" dev eth0 nodad valid_lft 3600 preferred_lft "$3"
  done
}
advertise() { # prefix; the router advertises it as on-link for 15 s
  ip netns exec "fl-$lab-router" python3 - "2001:db8:$1::" <<'EOF'
import socket, struct, sys, time
sender = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
prefix = socket.inet_pton(socket.AF_INET6, sys.argv[1])
message = struct.pack("!B5xH8x4B2I4x16s", 134, 5, 3, 4, 64, 0x80, 3600, 3600, prefix)
for _ in range(15):
    sender.sendto(message, ("ff02::1", 0, 0, socket.if_nametoindex("eth0")))
    time.sleep(1)
EOF
}
wait_for() { kubectl wait "$1" --for=jsonpath="$2" --timeout=2m; }
wait_for addresspool/own '{.status.nodeAddresses.*}=n3'
ip -n "fl-$lab-n3" route del default via 2001:db8::1
wait_for nodestate/n1 '{..unrouted.IPv6[0]}=n3'
unrouted=$(kubectl get nodestate n1 -o json)
ip -n "fl-$lab-n3" route add default via 2001:db8::1
slaac add a 3600
advertise a
wait_for addresspool/following '{.status.prefix.current}=2001:db8:a::/64'
slaac change a 0
slaac add b 3600
advertise b
wait_for addresspool/following '{.status.prefix.current}=2001:db8:b::/64'
kubectl get addresspool/own addresspool/following nodestate/n2 -o json |
  jq --argjson unrouted "$unrouted" '.items + [$unrouted]' > network-changes.json
kubectl delete addresspool own following
slaac del a 0
slaac del b 0

# A NodeState with a failed address check and a wait. The pods refuse this Service's port, and its selector then leaves
# the owner's pod, which keeps running.
service closed 80 'ferrolb.io/datapath: "false"'
kubectl patch service closed --type=json -p '[{"op": "replace", "path": "/spec/ports/0/targetPort", "value": 9}]'
wait_for service/closed '{.status.loadBalancer.ingress[0].ip}'
vip=$(kubectl get service closed -o jsonpath='{.status.loadBalancer.ingress[0].ip}')
wait_for "addressclaim/$vip" '{.status.owner.node}'
owner=$(kubectl get addressclaim "$vip" -o jsonpath='{.status.owner.node}')
wait_for "nodestate/$owner" "{..checks[?(@.address==\"$vip\")].reason}"
kubectl label pods -l app=web --field-selector "spec.nodeName!=$owner" color=green
kubectl patch service closed -p '{"spec": {"selector": {"color": "green"}}}'
wait_for "nodestate/$owner" "{..waits[?(@.address==\"$vip\")].reason}"
wait_for "nodestate/$owner" "{..checks[?(@.address==\"$vip\")].reason}"
kubectl get nodestate "$owner" -o json | jq '[.]' > checks-and-waits.json
kubectl delete service closed

# The proxies' packets are recorded next, so they must use n3 again.
sleep 30
