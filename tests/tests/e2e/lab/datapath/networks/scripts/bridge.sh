# Moves a node's addresses to a bridge, whose frames pass netfilter.
ip address flush dev eth0
ip -6 route flush dev eth0
ip link add br0 address "$(ip -brief link show eth0 | awk '{ print $3 }')" type bridge
ip link set eth0 master br0
ip link set br0 up
ip address add "192.0.2.1$n/24" dev br0
ip address add "2001:db8::1$n/64" dev br0 nodad
ip route add default via 192.0.2.1
ip route add default via 2001:db8::1
echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables
echo 1 > /proc/sys/net/bridge/bridge-nf-call-ip6tables
