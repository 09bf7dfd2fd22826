# Puts this namespace between a node and the switch, with a bridge whose frames pass netfilter.
echo 1 > /proc/sys/net/ipv6/conf/default/disable_ipv6
echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables
echo 1 > /proc/sys/net/bridge/bridge-nf-call-ip6tables
ip link add fwbr up type bridge mcast_snooping 0
ip -n "$switch" link set "n$n" netns "$netns"
ip link set "n$n" master fwbr up
ip -n "$switch" link add "n$n" type veth peer name uplink netns "$netns"
ip link set uplink master fwbr up
ip -n "$switch" link set "n$n" master lan0 up
