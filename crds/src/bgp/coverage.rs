//! Derives from the nodes' reports whether an address is advertised.

use std::net::IpAddr;

use ferrolb_core::net::address::Family;

use crate::node_state::BgpSession;

/// The nodes that have an established session for `vip`, in the order of `reports`.
///
/// `covering` names the BGPAdvertisements that select the VIP's pool. Reports hold no routes, so the result includes
/// nodes that withhold this VIP, such as those without an endpoint for policy Local.
pub fn advertising_nodes<'a>(
    vip: IpAddr,
    covering: &[&str],
    reports: impl Iterator<Item = (&'a str, &'a [BgpSession])>,
) -> Vec<&'a str> {
    let carries = |session: &BgpSession| session.carries(Family::of(vip), covering);
    let reports = reports.filter(|(_, sessions)| sessions.iter().any(carries));
    reports.map(|(node, _)| node).collect()
}

impl BgpSession {
    /// Whether the session is established, and carries this IP family and one of these BGPAdvertisements.
    pub fn carries(&self, family: Family, advertisements: &[&str]) -> bool {
        let mut carried = self.advertisements.iter();
        self.is_established()
            && self.families.iter().any(|name| name == family.as_str())
            && carried.any(|name| advertisements.contains(&name.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mk_session(state: &str, family: &str, advertisement: &str) -> BgpSession {
        BgpSession {
            state: state.to_owned(),
            families: vec![family.to_owned()],
            advertisements: vec![advertisement.to_owned()],
            ..BgpSession::default()
        }
    }

    #[test]
    fn one_session_must_be_established_and_have_the_family_and_the_advertisement() {
        let up = mk_session("Established", "IPv4", "lan");
        let near_misses = [
            mk_session("OpenConfirm", "IPv4", "lan"),
            mk_session("Established", "IPv6", "lan"),
            mk_session("Established", "IPv4", "dmz"),
        ];
        let twice = [up.clone(), up];
        let nodes = |vip: &str, covering: &[&str]| {
            let reports = [("n1", &near_misses[..]), ("n2", &twice[..]), ("n3", &[][..])];
            advertising_nodes(vip.parse().expect("an address"), covering, reports.into_iter()).join(" ")
        };
        assert_eq!(nodes("192.0.2.1", &["lan"]), "n2");
        assert_eq!(nodes("2001:db8::1", &["lan"]), "n1");
        assert_eq!(nodes("192.0.2.1", &["dmz", "lan"]), "n1 n2");
        assert_eq!(nodes("192.0.2.1", &[]), "");
    }
}
