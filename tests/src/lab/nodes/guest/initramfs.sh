# Adds BusyBox and the modules for the root file system from the directory $1 to this one, and packs it.
mkdir -p bin modules
cp "$1/bin/busybox" bin
chmod +x init
modprobe --dirname "$1" --set-version "$(ls "$1/lib/modules")" --show-depends --all \
  virtio_pci virtio_net virtio_rng 9pnet_virtio 9p overlay |
  awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
  while read -r module; do
    cp "$module" modules
    basename "$module"
  done > load-order
find . | busybox cpio -o -H newc > "$PWD.cpio"
