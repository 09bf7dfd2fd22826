# Tailscale has accepted a route to the client's subnet.
ip tuntap add tailscale0 mode tun
ip link set tailscale0 up
ip route add 198.51.100.0/24 dev tailscale0 table 52
ip route add 2001:db8:1::/64 dev tailscale0 table 52
ip rule add priority 5270 lookup 52
ip -6 rule add priority 5270 lookup 52
