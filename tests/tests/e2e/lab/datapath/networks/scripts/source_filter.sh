# A hypervisor's IP filter that admits the addresses of nodes, pods and VIPs.
nft 'table bridge imitation { chain forward { type filter hook forward priority 0
  iifname { n1, n2, n3 } ip saddr != { 192.0.2.11-192.0.2.13, 192.0.2.200-192.0.2.249, 10.244.0.0/16 } drop
  iifname { n1, n2, n3 } ip6 saddr != {
    2001:db8::11-2001:db8::13, 2001:db8::200/120, fd00:10:244::/56, fe80::/10, ::
  } drop
}; }'
