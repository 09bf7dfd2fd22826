//! `kubectl ferrolb setup` in each kind of cluster, imitated in turn on one API server.

mod site;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use self::site::Site;

const POOL: &str = "--pool 192.0.2.200-192.0.2.209";

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn advises_each_kind_of_cluster_without_changing_it() -> Result<()> {
        let site = Site::start().await?;
        replaces_service_lb(&site).await?;
        follows_the_service_proxy(&site).await?;
        checks_the_range(&site).await?;
        prepares_the_cluster(&site).await?;
        is_cautious_without_permissions(&site).await?;
        replaces_metallb(&site).await?;
        replaces_kube_vip_and_cilium(&site).await?;
        keeps_the_installed_pools_and_settings(&site).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn k3s_leaves_nothing_behind() -> Result<()> {
        let site = Site::start().await?;
        let set_server = |node: &str, disabled: &str| {
            let args = json!(["server", "--disable-cloud-controller", "--disable", disabled]);
            site.run(&format!(
                "kubectl annotate --overwrite node {node} 'k3s.io/node-args={args}'"
            ))
        };
        site.add_node(1)?;
        site.add_node(2)?;
        set_server("n1", "servicelb")?;
        set_server("n2", "metrics-server")?;
        site.run("kubectl create -f servicelb.yaml")?;
        site.set_address("traefik", "192.0.2.11")?;
        let advice = site.setup(POOL, 0, &[]).await?;
        site.plugin.expect("doctor", 1, &["Node n2 (ServiceLB)"])?;
        let notes = site.run("helm install ferrolb charts/ferrolb -n ferrolb-system --create-namespace")?;
        ensure!(notes.contains("ServiceLB is still enabled on n2,"), "{notes}");

        set_server("n2", "servicelb")?;
        let notes = site.run("helm upgrade ferrolb charts/ferrolb -n ferrolb-system")?;
        ensure!(!notes.contains("WARNING"), "{notes}");
        // With --disable-cloud-controller, k3s does not delete the DaemonSet.
        site.follow(&advice, &["delete daemonsets", "AddressPool"])?;

        // No controller runs here, and none would see a Service of this type.
        site.run(
            r#"kubectl -n kube-system patch service traefik -p '{"spec": {"type": "ClusterIP"},
                "metadata": {"finalizers": ["service.kubernetes.io/load-balancer-cleanup"]}}'
            kubectl -n kube-system delete service traefik --wait=false"#,
        )?;
        let report = site.plugin.json("doctor")?;
        let mut findings = report["findings"].as_array().into_iter().flatten();
        let fix = findings.find(|finding| finding["reason"] == "ServiceLB");
        let command = fix.and_then(|finding| finding["fix"].as_str()?.split_once(": "));
        site.run(command.with_context(|| format!("no fix in {report}"))?.1)?;
        assert_eq!(
            site.run("kubectl -n kube-system get service traefik --ignore-not-found")?,
            ""
        );
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn finds_ipvs_in_the_configuration_that_talos_generates() -> Result<()> {
        let site = Site::start().await?;
        site.add_node(1)?;
        site.set_status("node/n1", &json!({"nodeInfo": {"osImage": "Talos (v1.14.0)"}}))?;
        site.run("kubectl create -f talos-kube-proxy.yaml")?;
        site.roll_out("kube-system", "kube-proxy")?;
        site.plugin
            .expect("doctor", 1, &["IpvsWithoutStrictArp", "KubeProxyConfig"])?;
        site.setup(POOL, 0, &["KubeProxyConfig"]).await.map(drop)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn annotated_services_return_to_the_datapath_only_with_masquerading() -> Result<()> {
        let site = Site::start().await?;
        site.add_node(1)?;
        site.run(
            "helm install ferrolb charts/ferrolb -n ferrolb-system --create-namespace --set datapath.enabled=true
            kubectl create service loadbalancer web --tcp=80
            kubectl annotate service web ferrolb.io/datapath=kube-proxy",
        )?;
        site.roll_out("ferrolb-system", "ferrolb-proxy")?;
        let annotations = "kubectl get service web -o jsonpath='{.metadata.annotations}'";
        let advice = site
            .setup(POOL, 0, &["default/web", "# masquerade: true"])
            .await?;
        let steps = advice.steps(&["helm upgrade", "annotate service web"])?;

        site.run(&steps[0])?;
        site.plugin.paste(&steps[1])?.expect(1, &[])?;
        ensure!(site.run(annotations)?.contains("kube-proxy"));

        site.run("sed -i 's/# masquerade:/masquerade:/' values.yaml")?;
        site.run(&steps[0])?;
        site.run(&steps[1])?;
        ensure!(!site.run(annotations)?.contains("kube-proxy"));
        let again = site.setup(POOL, 0, &[]).await?;
        assert_eq!(again.values["datapath"]["masquerade"], true);
        Ok(())
    }
}

async fn replaces_service_lb(site: &Site) -> Result<()> {
    site.plugin.expect("doctor", 1, &["kubectl ferrolb setup"])?;
    site.add_node(1)?;
    site.run(
        r#"kubectl annotate node n1 'k3s.io/node-args=["server","--cluster-init","--token","********"]'"#,
    )?;
    let single = site.setup(POOL, 0, &["A single node", "servicelb.yaml"]).await?;
    assert_eq!(single.values["datapath"]["enabled"], false);
    ensure!(!single.ran.stdout.contains("withdrawEndpoints"));

    site.add_node(2)?;
    site.add_node(3)?;
    site.run("kubectl create -f servicelb.yaml")?;
    site.set_address("traefik", "192.0.2.11")?;
    let advice = site
        .setup(POOL, 0, &["kube-system/traefik (now 192.0.2.11)"])
        .await?;
    assert_eq!(advice.values["datapath"]["enabled"], true);
    ensure!(!advice.has_pool());
    ensure!(advice.rendered.contains("--masquerade") && advice.rendered.contains("pods/status"));
    ensure!(!advice.ran.stderr.contains("annotate"));
    advice.steps(&["xtask install --ssh", "restart k3s", "AddressPool"])?;
    site.run("kubectl delete -f servicelb.yaml; kubectl annotate node n1 k3s.io/node-args-")
        .map(drop)
}

async fn follows_the_service_proxy(site: &Site) -> Result<()> {
    let unknown = site
        .setup(POOL, 0, &["not visible whether the nodes run kube-proxy"])
        .await?;
    ensure!(unknown.values["datapath"].get("enabled").is_none());

    site.run("kubectl create -f kube-proxy.yaml")?;
    site.roll_out("kube-system", "kube-proxy")?;
    let ipvs = site.setup(POOL, 0, &["without strictARP"]).await?;
    assert_eq!(ipvs.values["datapath"]["enabled"], true);
    ensure!(ipvs.has_pool() && ipvs.rendered.contains("127.0.0.1:10256/healthz"));
    site.follow(&ipvs, &["strictARP"])?;
    let report = site.plugin.json(&format!("setup {POOL}"))?;
    assert_eq!(report["steps"].as_array().map(Vec::len), Some(2), "{report}");

    site.run("kubectl create -f calico.yaml")?;
    let calico = site.setup(POOL, 0, &["Calico's eBPF mode"]).await?;
    assert_eq!(calico.values["datapath"]["enabled"], false);
    ensure!(calico.values.get("speaker").is_none());

    site.run("kubectl delete -f calico.yaml; kubectl create -f cilium.yaml")?;
    site.roll_out("kube-system", "cilium")?;
    let cilium = site
        .setup(POOL, 0, &["pods/status", "less than a second"])
        .await?;
    assert_eq!(
        cilium.values["datapath"],
        json!({"enabled": true, "cilium": true})
    );
    ensure!(cilium.rendered.contains("--cilium"));
    ensure!(cilium.rendered.contains("127.0.0.1:9879/healthz") && cilium.rendered.contains("pods/status"));

    site.run(
        r#"kubectl -n kube-system patch configmap cilium-config -p '{"data": {"enable-bpf-masquerade": "true",
            "enable-node-ipam": "true", "default-lb-service-ipam": "nodeipam"}}'"#,
    )?;
    let cilium = site
        .setup(POOL, 0, &["bpf.hostLegacyRouting=true", "node IPAM"])
        .await?;
    assert_eq!(cilium.values["datapath"]["enabled"], false);
    site.plugin.expect("doctor", 1, &["node IPAM"])?;
    let status = json!({"observedGeneration": 100, "replicas": 1, "updatedReplicas": 1, "readyReplicas": 1, "availableReplicas": 1});
    site.set_status("-n kube-system deployment/cilium-operator", &status)?;
    site.follow(&cilium, &["default-lb-service-ipam"])?;
    ensure!(!site.setup(POOL, 0, &[]).await?.ran.stderr.contains("node IPAM"));
    site.run("kubectl delete -f cilium.yaml").map(drop)
}

async fn checks_the_range(site: &Site) -> Result<()> {
    ensure!(
        !site
            .setup("", 0, &["n3 (192.0.2.13)", "DHCP", "FIRST-LAST"])
            .await?
            .has_pool()
    );
    ensure!(
        !site
            .setup("--pool 192.0.2.12-192.0.2.20", 1, &["address of Node n2"])
            .await?
            .has_pool()
    );
    ensure!(
        site.setup(
            "--pool 198.51.100.16/28",
            0,
            &["another network", "n1 (192.0.2.11)"]
        )
        .await?
        .has_pool()
    );
    site.plugin
        .expect("setup --pool 192.0.2.9-192.0.2.1", 2, &["backwards"])
        .map(drop)
}

async fn prepares_the_cluster(site: &Site) -> Result<()> {
    site.run(
        r#"kubectl create -f prometheus.yaml
        kubectl create namespace ferrolb-system --dry-run=client -o json | kubectl apply -f -
        kubectl label --overwrite namespace ferrolb-system pod-security.kubernetes.io/enforce=baseline
        kubectl create serviceaccount big
        kubectl run big --image=big --overrides='{"spec": {"nodeName": "n2", "serviceAccountName": "big",
            "containers": [{"name": "big", "image": "big", "resources": {"requests": {"cpu": "1700m"}}}]}}'
        cp "$KUBECONFIG" 'my config'
        kubectl --kubeconfig 'my config' config rename-context "$(kubectl config current-context)" "Al's \$HOME; lab""#,
    )?;
    site.set_status("node/n1", &json!({"nodeInfo": {"osImage": "Talos (v1.11.2)"}}))?;
    let flags = format!(r#"{POOL} --kubeconfig 'my config' --context "Al's \$HOME; lab""#);
    let advice = site
        .setup(
            &flags,
            0,
            &["evict a pod of Node n2.", "not validated", "--registry HOST/PATH"],
        )
        .await?;
    for section in ["speaker", "datapath"] {
        assert_eq!(
            advice.values[section]["updateStrategy"]["rollingUpdate"]["maxUnavailable"],
            1
        );
    }
    for text in ["kind: PodMonitor", "kind: PrometheusRule", "release: kps"] {
        ensure!(advice.rendered.contains(text), "no {text}");
    }
    ensure!(!advice.rendered.contains("await-turn") && !advice.ran.stderr.contains("warning"));
    site.follow(&advice, &["use-context", "enforce=privileged"])?;
    site.run("kubectl delete -f prometheus.yaml; kubectl delete pod big --force")
        .map(drop)
}

async fn is_cautious_without_permissions(site: &Site) -> Result<()> {
    let advice = site
        .setup(
            &format!("{POOL} --as=guest"),
            0,
            &["missing permission", "add no pool"],
        )
        .await?;
    ensure!(
        advice
            .ran
            .stdout
            .lines()
            .all(|line| line.is_empty() || line.trim_start().starts_with('#'))
    );
    Ok(())
}

async fn replaces_metallb(site: &Site) -> Result<()> {
    site.run("kubectl create -f metallb.yaml")?;
    site.set_address("pihole", "192.0.2.53")?;
    site.set_address("ingress", "192.0.2.54")?;
    let advice = site
        .setup(POOL, 0, &["could renumber the Services of MetalLB"])
        .await?;
    ensure!(!advice.has_pool());
    ensure!(advice.rendered.contains("--masquerade") && !advice.ran.stderr.contains("annotate"));
    advice.steps(&["xtask install", "migrate metallb >", "--cut-over"])?;

    // No speaker runs here, so the cut-over can finish only without Services.
    site.run(
        "helm install ferrolb charts/ferrolb -n ferrolb-system -f values.yaml
        kubectl -n kube-system delete service pihole ingress",
    )?;
    site.roll_out("ferrolb-system", "ferrolb-speaker")?;
    site.roll_out("ferrolb-system", "ferrolb-proxy")?;
    site.set_status(
        "-n ferrolb-system deployment/ferrolb-controller",
        &json!({"replicas": 2, "readyReplicas": 2, "updatedReplicas": 2}),
    )?;
    site.follow(
        &advice,
        &["migrate metallb >", "patch daemonset/lb-metallb-speaker"],
    )?;
    site.run("kubectl get addresspools.ferrolb.io lan").map(drop)
}

async fn replaces_kube_vip_and_cilium(site: &Site) -> Result<()> {
    site.run("kubectl create -f kube-vip.yaml")?;
    site.roll_out("kube-system", "kube-vip-ds")?;
    let advice = site.setup(POOL, 0, &["Services of kube-vip"]).await?;
    ensure!(!advice.has_pool());
    site.follow(
        &advice,
        &["migrate kube-vip", "kube-vip-backup.yaml", "svc_enable=false"],
    )?;
    site.plugin
        .expect("setup --pool 192.0.2.100", 1, &["an address of the API server"])?;

    site.run("kubectl create -f cilium.yaml -f cilium-pools.yaml")?;
    let advice = site.setup(POOL, 0, &["Services of Cilium"]).await?;
    ensure!(!advice.has_pool());
    site.follow(
        &advice,
        &[
            "migrate cilium",
            "cilium-backup.yaml",
            "--cut-over",
            "cilium-operator --replicas=1",
        ],
    )?;
    assert_eq!(
        site.run("kubectl get -f cilium-pools.yaml --ignore-not-found -o jsonpath='{..spec}'")?
            .trim(),
        r#"{"loadBalancerIPs":false}"#
    );
    site.run("kubectl get addresspools.ferrolb.io global blue")
        .map(drop)
}

async fn keeps_the_installed_pools_and_settings(site: &Site) -> Result<()> {
    site.run(
        r#"helm upgrade ferrolb charts/ferrolb -n ferrolb-system -f - <<'END'
logLevel: debug
speaker: {proxyHealthURL: "http://127.0.0.1:1234/own"}
addressPools:
- name: home
  addresses: [192.0.2.220-192.0.2.229]
  autoAssign: false
  labels: {public: "no"}
  annotations: {note: "Zo\u00eb's \"pool\"\nlogLevel: {{ trace }} # $(id)"}
END"#,
    )?;
    let state = "kubectl get addresspools.ferrolb.io home lan -o jsonpath='{..spec}{..labels}{..annotations}'
        kubectl -n ferrolb-system get daemonsets -o jsonpath='{.items[*].spec}'";
    let before = site.run(state)?;
    let advice = site.setup(POOL, 0, &["# enabled: true"]).await?;
    site.follow(&advice, &["helm upgrade"])?;
    assert_eq!(site.run(state)?, before);
    site.run("kubectl get addresspools.ferrolb.io home-2")?;

    // The pool that replaces ServiceLB is created by a command.
    site.run(r#"kubectl annotate node n1 'k3s.io/node-args=["server"]'"#)?;
    let advice = site.setup("--pool 192.0.2.240", 0, &[]).await?;
    site.follow(&advice, &["AddressPool"])?;
    site.run("kubectl get addresspools.ferrolb.io home-3").map(drop)
}
