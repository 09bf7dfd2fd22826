# Routes the pod networks over VXLAN, as Flannel does.
ip link add flannel.1 up mtu 1450 type vxlan id 1 dstport 8472 local "192.0.2.1$n"
ip address add "10.244.255.$n/24" dev flannel.1
ip address add "fd00:10:244:ff::$n/64" dev flannel.1 nodad
for peer in 1 2 3; do
  [ "$peer" != "$n" ] || continue
  bridge fdb append 00:00:00:00:00:00 dev flannel.1 dst "192.0.2.1$peer"
  ip route replace "10.244.$peer.0/24" via "10.244.255.$peer"
  ip route replace "fd00:10:244:$peer::/64" via "fd00:10:244:ff::$peer"
done
