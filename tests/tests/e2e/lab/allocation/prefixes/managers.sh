# Becomes the network manager $2 of node number $3, from the unpacked packages in $1. It needs its own network, mount and
# UTS namespaces, and all its writes stay in memory.
mount -t tmpfs tmpfs /run
for directory in etc usr; do
    mkdir /run/$directory.upper /run/$directory.work
    mount -t overlay overlay /$directory \
        -o "lowerdir=$1/$directory:/$directory,upperdir=/run/$directory.upper,workdir=/run/$directory.work"
done
if [ -d "$1/lib" ]; then cp -a --remove-destination "$1/lib/." /usr/lib; fi
mount -t tmpfs tmpfs /var/lib
# With a read-only /sys, neither manager waits for udev.
mount -t sysfs -o ro sysfs /sys
# Hide the host's configuration.
for directory in /etc/NetworkManager /usr/lib/NetworkManager /etc/netplan /etc/systemd /usr/lib/systemd/network; do
    mkdir -p $directory
    mount -t tmpfs tmpfs $directory
done

if [ "$2" = systemd-networkd ]; then
    id systemd-network || useradd --system --no-log-init systemd-network
    mkdir /etc/systemd/network /run/systemd
    cat > /etc/systemd/network/eth0.network <<EOF
[Match]
Name=eth0
[Network]
KeepConfiguration=yes
IPv6AcceptRA=yes
[IPv6AcceptRA]
Token=::1$3
EOF
    SYSTEMD_LOG_TARGET=console exec /usr/lib/systemd/systemd-networkd
fi

mkdir /run/dbus /etc/NetworkManager/system-connections
umask 077
cat > /etc/NetworkManager/NetworkManager.conf <<EOF
[main]
plugins=keyfile
dns=none
hostname-mode=none
auth-polkit=false
[logging]
audit=false
[keyfile]
unmanaged-devices=*,except:interface-name:eth0
[device]
keep-configuration=no
EOF
cat > /etc/NetworkManager/system-connections/eth0.nmconnection <<EOF
[connection]
id=eth0
type=ethernet
interface-name=eth0
[ipv4]
method=manual
address1=192.0.2.1$3/24,192.0.2.1
[ipv6]
method=auto
addr-gen-mode=eui64
token=::1$3
EOF
setpriv --pdeathsig=KILL dbus-daemon --session --address=unix:path=/run/dbus/system_bus_socket &
until [ -S /run/dbus/system_bus_socket ]; do sleep 0.1; done
exec NetworkManager --debug
