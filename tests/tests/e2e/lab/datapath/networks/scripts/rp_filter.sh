# Strict reverse path filtering. IPv6 has no sysctl for it, so firewalld uses a rule.
echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter
nft 'table inet imitation { chain prerouting { type filter hook prerouting priority 10
  meta l4proto ipv6-icmp accept
  meta nfproto ipv6 fib saddr . iif oif missing drop
}; }'
