# Makes a host send its packets with the TTL $ttl.
echo "$ttl" > /proc/sys/net/ipv4/ip_default_ttl
echo "$ttl" > /proc/sys/net/ipv6/conf/eth0/hop_limit
