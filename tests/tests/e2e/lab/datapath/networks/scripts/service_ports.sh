# A firewall that admits only port 80 of the VIPs.
nft 'table bridge service_ports { chain forward { type filter hook forward priority 0
  ip daddr 192.0.2.200-192.0.2.249 meta l4proto { tcp, udp } th dport != 80 drop
  ip6 daddr 2001:db8::200/120 meta l4proto { tcp, udp } th dport != 80 drop
}; }'
