#!/bin/busybox sh
# A guest's first process. The variables come from the kernel's command line.
set -eu
/bin/busybox --install -s /bin
while read -r module; do insmod "/modules/$module"; done < /load-order

# The root is the host's, with changes kept in memory.
plan9="-t 9p -o trans=virtio,version=9p2000.L,msize=512000"
mkdir -p /host /memory /guest
mount $plan9,ro,cache=loose root /host
mount -t tmpfs memory /memory
mkdir /memory/upper /memory/work
mount -t overlay -o lowerdir=/host,upperdir=/memory/upper,workdir=/memory/work root /guest

cd /guest
mount -t proc proc proc
mount -t sysfs sys sys
mount -t cgroup2 cgroup sys/fs/cgroup
mount -t devtmpfs dev dev
mkdir -p dev/pts dev/shm "./$home" lib/modules
mount -t devpts pts dev/pts
mount -t tmpfs run run
mount $plan9 home "./$home"
mount $plan9 logs "./$logs"
ln -sfn "$files/lib/modules/$(uname -r)" lib/modules
mkdir run/netns
touch "run/netns/$netns"
mount --bind proc/1/ns/net "run/netns/$netns"

cp -a /bin run/bin
for applet in run/bin/*; do [ ! -L "$applet" ] || ln -sf busybox "$applet"; done
if $is_native; then
  export PATH=/usr/sbin:/usr/bin:/sbin:/bin
  shell=/bin/sh
else
  export PATH=/run/bin
  shell=/run/bin/sh
  echo /run/bin/modprobe > proc/sys/kernel/modprobe
fi

busybox=/bin/busybox
$busybox ip link set eth2 name mgmt
$busybox ip address add "$address/24" dev mgmt
$busybox ip link set mgmt up
echo "guest booted"
exec $busybox switch_root /guest /run/bin/nc -ll -p "$port" -e $shell
