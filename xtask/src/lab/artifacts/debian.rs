//! The programs that come from Debian packages, grouped by what needs them.

use super::unpacked::Unpacked;

/// What a command or a group of tests needs.
pub(crate) struct Programs {
    /// Installed on the host if missing: a program's name or absolute path, and its package.
    pub(super) installed: &'static [(&'static str, &'static str)],
    /// Only unpacked into the cache, because installing them would start system services or change the host.
    pub(super) unpacked: &'static [Unpacked],
}

/// What every lab needs. curl and tcpdump are for interactive use.
pub(super) const LAB: Programs = Programs {
    installed: &[
        ("ip", "iproute2"),
        ("nsenter", "util-linux"),
        ("nft", "nftables"),
        ("iptables", "iptables"),
        ("conntrack", "conntrack"),
        ("ethtool", "ethtool"),
        ("runc", "runc"),
        ("dpkg-deb", "dpkg"),
        ("/usr/lib/cni/ptp", "containernetworking-plugins"),
        ("curl", "curl"),
        ("tcpdump", "tcpdump"),
    ],
    unpacked: &[Unpacked::alone("containerd", &["containerd"])],
};

/// Third-party programs that share a LAN with the speakers, or a node with the control plane VIP.
pub(crate) const NEIGHBORS: Programs = Programs {
    installed: &[
        ("ndisc6", "ndisc6"),
        ("keepalived", "keepalived"),
        ("dnsmasq", "dnsmasq-base"),
        ("busybox", "busybox"),
        ("ping", "iputils-ping"),
    ],
    unpacked: &[
        // The packages conflict. iputils provides `usr/bin/arping`, and Thomas Habets' version `usr/sbin/arping`.
        Unpacked {
            name: "arping",
            alone: &["iputils-arping"],
            with_libraries: &["arping"],
        },
        Unpacked::alone("radvd", &["radvd"]),
        Unpacked::with_libraries("network-managers", &["dbus-daemon", "network-manager", "systemd"]),
        Unpacked::with_libraries("node-services", &["dbus-daemon", "firewalld", "haproxy", "ufw"]),
    ],
};

/// A web server for pods, and a load generator.
pub(crate) const WEB: Programs = Programs {
    installed: &[("wrk", "wrk")],
    unpacked: &[Unpacked::with_libraries("nginx", &["nginx"])],
};

/// A DNS server for pods, and a load generator.
pub(crate) const DNS: Programs = Programs {
    installed: &[("dnsmasq", "dnsmasq-base"), ("dnsperf", "dnsperf")],
    unpacked: &[],
};

/// FRR, BIRD 2 and OpenBGPD.
pub(crate) const ROUTERS: Programs = Programs {
    installed: &[],
    unpacked: &[
        Unpacked::with_libraries("routers", &["frr", "bird2"]),
        Unpacked::alone("openbgpd", &["openbgpd", "^libevent-2[.]1-7(t64)?$"]),
    ],
};

/// An image registry and the tool that pushes to it.
pub(crate) const REGISTRY: Programs = Programs {
    installed: &[("skopeo", "skopeo")],
    unpacked: &[Unpacked::alone("docker-registry", &["docker-registry"])],
};

/// ssh, and sshd and sudo for the nodes.
pub(crate) const SSH: Programs = Programs {
    installed: &[("/usr/bin/ssh", "openssh-client"), ("script", "bsdutils")],
    unpacked: &[Unpacked::with_libraries(
        "ssh-server",
        &["openssh-server", "sudo"],
    )],
};

/// The pattern also covers releases where promtool has its own package.
pub(crate) const PROMETHEUS: Programs = Programs {
    installed: &[],
    unpacked: &[Unpacked::alone("prometheus", &["^(prometheus|promtool)$"])],
};

/// For the tests of `kubectl ferrolb ui` and the documentation site.
pub(crate) const BROWSER: Programs = Programs {
    installed: &[("chromedriver", "chromium-driver")],
    unpacked: &[],
};

/// The clients of the programs in `examples/`.
pub(super) const EXAMPLE_CLIENTS: Programs = Programs {
    installed: &[("dig", "bind9-dnsutils"), ("openssl", "openssl")],
    unpacked: &[],
};

/// What the VM tests need on the host.
pub(super) const QEMU: Programs = Programs {
    installed: &[
        ("qemu-system-x86_64", "qemu-system-x86"),
        ("qemu-system-aarch64", "qemu-system-arm"),
        ("depmod", "kmod"),
        ("ipset", "ipset"),
    ],
    unpacked: &[],
};
