//! Reads whether the kernel routes packets, as it must for pods to get any.

use std::fs;

/// The name of the sysctl that keeps the kernel from routing the packets that arrive on a link, if there is one.
pub fn disabled_by(is_ipv6: bool, link: &str) -> Option<String> {
    let path = if is_ipv6 {
        ipv6_disabled_by(link)
    } else {
        ipv4_disabled_by(link)
    };
    path.map(|path| path.replace('/', "."))
}

/// For IPv4, the link's own value counts. Writing `ip_forward` sets the value of every link, so that is the sysctl
/// to fix if it is off too.
fn ipv4_disabled_by(link: &str) -> Option<String> {
    let global = "net/ipv4/ip_forward";
    let per_link = format!("net/ipv4/conf/{link}/forwarding");
    if !has_value(&per_link, "0") {
        return None;
    }
    if has_value(global, "0") {
        return Some(global.to_owned());
    }
    Some(per_link)
}

/// For IPv6, only the global value counts, unless the link overrides it, as it can from Linux 6.17.
fn ipv6_disabled_by(link: &str) -> Option<String> {
    let global = "net/ipv6/conf/all/forwarding";
    if !has_value(global, "0") {
        return None;
    }
    if has_value(&format!("net/ipv6/conf/{link}/force_forwarding"), "1") {
        return None;
    }
    Some(global.to_owned())
}

/// Whether the sysctl at this path below `/proc/sys` is readable and has this value.
fn has_value(path: &str, value: &str) -> bool {
    fs::read_to_string(format!("/proc/sys/{path}")).is_ok_and(|text| text.trim() == value)
}
