# Moves a node's addresses and routes to a bridge, whose frames pass netfilter.
routes4=$(ip -4 route show dev eth0 | grep via | cut -d' ' -f1-3)
routes6=$(ip -6 route show dev eth0 | grep via | cut -d' ' -f1-3)
ip address flush dev eth0
ip -6 route flush dev eth0
ip link add br0 address "$(ip -brief link show eth0 | awk '{ print $3 }')" type bridge
ip link set eth0 master br0
ip link set br0 up
ip address add "192.0.2.1$n/24" dev br0
ip address add "2001:db8::1$n/64" dev br0 nodad
printf '%s\n' "$routes4" "$routes6" | while read -r route; do ip route add $route; done
echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables
echo 1 > /proc/sys/net/bridge/bridge-nf-call-ip6tables
