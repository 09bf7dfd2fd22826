# Overlays the unpacked packages in $1 on this mount namespace, and becomes its D-Bus. All writes stay in memory.
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/log
for directory in etc usr; do
    mkdir /run/$directory.upper /run/$directory.work
    mount -t overlay overlay /$directory \
        -o "lowerdir=$1/$directory:/$directory,upperdir=/run/$directory.upper,workdir=/run/$directory.work"
done
if [ -d "$1/lib" ]; then cp -a "$1/lib/." /usr/lib; fi
# ufw's installation script does this.
cp /usr/share/ufw/ufw.conf /usr/share/ufw/iptables/*.rules /etc/ufw
mkdir /run/dbus
exec dbus-daemon --session --address=unix:path=/run/dbus/system_bus_socket --print-address
