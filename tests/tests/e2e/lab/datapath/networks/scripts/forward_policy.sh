# Docker and ufw drop forwarded packets. kube-proxy and the network plugin admit their own traffic.
for family in "iptables 10.244.0.0/16,192.0.2.8/29" "ip6tables fd00:10:244::/56,2001:db8::10/124"; do
  set -- $family
  $1 -w -N HOST
  $1 -w -A HOST -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
  $1 -w -A HOST -m mark --mark 0x4000/0x4000 -j ACCEPT
  $1 -w -A HOST -s "$2" -j ACCEPT
  $1 -w -A FORWARD -j HOST
  $1 -w -P FORWARD DROP
done
