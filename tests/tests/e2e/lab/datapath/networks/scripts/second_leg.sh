# Connects a host to the second segment, with the host number $n.
ip -n "$switch" link add "leg$n" type veth peer name eth1 netns "$netns"
ip -n "$switch" link set "leg$n" master lan1 up
ip link set eth1 up
ip address add "203.0.113.$n/24" dev eth1
ip address add "2001:db8:2::$n/64" dev eth1 nodad
