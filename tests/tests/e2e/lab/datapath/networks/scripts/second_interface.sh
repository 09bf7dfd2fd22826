# Connects a node to its LAN a second time.
ip -n "$switch" link add "second$n" type veth peer name eth1 address "02:fe:00:00:05:0$n" netns "$netns"
ip -n "$switch" link set "second$n" master lan0 up
# No other host may learn this MAC address for the node, because later rows would lose packets to it.
echo 1 > /proc/sys/net/ipv4/conf/eth1/arp_ignore
ip link set eth1 up
ip address add "192.0.2.6$n/24" dev eth1 metric 100
