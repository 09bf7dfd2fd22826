# Gives a pod a second interface on the clients' LAN, through which it answers them.
ip -n "$switch" link add link lan0 name net1 netns "$netns" address "02:fe:00:00:03:0$n" type macvlan mode bridge
ip link set net1 up
ip address add "192.0.2.5$n/24" dev net1
ip address add "2001:db8::5$n/64" dev net1 nodad
