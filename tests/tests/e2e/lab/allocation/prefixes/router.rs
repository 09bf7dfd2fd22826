//! The lab's router as a home router, whose LAN has prefixes of the form `2001:db8:N::/64`.

use std::fs;
use std::net::{IpAddr, Ipv6Addr};

use anyhow::Result;
use ferrolb_core::wire::icmpv6::checksum;
use ferrolb_core::wire::ipv6::ALL_NODES;
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::process::{Launch, Process};

/// Options of radvd for a prefix. It deprecates the first kind when it stops, and never withdraws the second.
pub(super) const TIDY: &str = "DeprecatePrefix on;";
pub(super) const SILENT: &str = "";
pub(super) const INFINITE: &str = "AdvPreferredLifetime infinity; AdvValidLifetime infinity;";
pub(super) const DEPRECATED: &str = "AdvPreferredLifetime 0;";
/// As RFC 9096 asks. Hosts keep their addresses for two hours, but remove the on-link route at once.
pub(super) const WITHDRAWN: &str = "AdvPreferredLifetime 0; AdvValidLifetime 0;";

pub(super) fn address(prefix: u16, suffix: u16) -> IpAddr {
    Ipv6Addr::new(0x2001, 0xdb8, prefix, 0, 0, 0, 0, suffix).into()
}

/// Tells the oracle that the nodes' addresses in a prefix are no VIPs.
fn expect_slaac(lab: &Lab, prefix: u16) -> Result<()> {
    for node in 0x11..=0x13 {
        lab.oracle()?.leave_alone(address(prefix, node));
    }
    Ok(())
}

/// Routes only these prefixes to the LAN.
pub(super) fn delegate(lab: &Lab, prefixes: &[u16]) -> Result<()> {
    let router = lab.router()?;
    router.exec(
        "ip",
        &["-6", "address", "flush", "dev", "eth0", "scope", "global"],
    )?;
    for prefix in prefixes {
        expect_slaac(lab, *prefix)?;
        router
            .netns()
            .ip(&[&format!("address add {}/64 dev eth0 nodad", address(*prefix, 1))])?;
    }
    Ok(())
}

pub(super) fn radvd(lab: &Lab, prefixes: &[(u16, &str)]) -> Result<Process> {
    radvd_with(lab, "", prefixes)
}

/// [`radvd`] with further options for the interface.
pub(super) fn radvd_with(lab: &Lab, extra: &str, prefixes: &[(u16, &str)]) -> Result<Process> {
    let routed = prefixes.iter().filter(|(_, options)| *options != WITHDRAWN);
    delegate(lab, &Vec::from_iter(routed.map(|(prefix, _)| *prefix)))?;
    let blocks = prefixes
        .iter()
        .map(|(prefix, options)| format!("prefix {}/64 {{ {options} }};", address(*prefix, 0)));
    let settings = "AdvSendAdvert on; MinRtrAdvInterval 3; MaxRtrAdvInterval 4; AdvDefaultLifetime 1800;";
    let (config, pid) = (lab.home().path("radvd.conf"), lab.home().path("radvd.pid"));
    fs::write(
        &config,
        format!(
            "interface eth0 {{ {settings} {extra} {} }};",
            String::from_iter(blocks)
        ),
    )?;
    Launch::new("radvd", lab.router()?.netns(), lab.artifacts().radvd())
        .args(["--nodaemon", "--logmethod=stderr"])
        .args([
            format!("--config={}", config.display()),
            format!("--pidfile={}", pid.display()),
        ])
        .start(lab.home())
}

/// A router advertisement from another host. The lifetimes are in seconds.
pub(super) fn advertisement(lab: &Lab, router_lifetime: u16, prefix: u16, preferred: u32) -> Result<Vec<u8>> {
    expect_slaac(lab, prefix)?;
    let source = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0x99);
    let body = [
        [64, 0].as_slice(),
        &router_lifetime.to_be_bytes(),
        &[0; 8],
        &[3, 4, 64, 0xc0],
        &86400_u32.to_be_bytes(),
        &preferred.to_be_bytes(),
        &[0; 4],
        &Ipv6Addr::new(0x2001, 0xdb8, prefix, 0, 0, 0, 0, 0).octets(),
    ]
    .concat();
    let message = |sum: u16| [[134, 0].as_slice(), &sum.to_be_bytes(), &body].concat();
    Ok([
        [0x33, 0x33, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0x99, 0x86, 0xdd].as_slice(),
        &[0x60, 0, 0, 0, 0, 48, 58, 255],
        &source.octets(),
        &ALL_NODES.octets(),
        &message(checksum(source, ALL_NODES, &message(0))),
    ]
    .concat())
}

/// Advertises the prefixes of [`delegate`], and deprecates the earlier ones.
pub(super) fn dnsmasq(lab: &Lab) -> Result<Process> {
    Launch::new("dnsmasq", lab.router()?.netns(), "dnsmasq")
        .args([
            "--no-daemon",
            "--conf-file=/dev/null",
            "--leasefile-ro",
            "--port=0",
        ])
        .args(["--interface=eth0", "--dhcp-range=::,constructor:eth0,ra-only"])
        .start(lab.home())
}
