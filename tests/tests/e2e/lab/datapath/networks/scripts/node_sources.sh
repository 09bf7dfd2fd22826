# A NetworkPolicy that admits only the addresses of nodes and pods, enforced at the hook $hook.
nft "table inet imitation { chain ingress_policy { type filter hook $hook priority 0
  ct state established,related accept
  ip daddr 10.244.0.0/16 ip saddr != { 192.0.2.11-192.0.2.13, 10.244.0.0/16 } drop
  ip6 daddr fd00:10:244::/56 ip6 saddr != { 2001:db8::11-2001:db8::13, fd00:10:244::/56, fe80::/10 } drop
}; }"
