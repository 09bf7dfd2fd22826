//! The names, ports and faults of `ferrolb-speaker control-plane`, which announces the API server's address.
//!
//! That program has no API permissions. The controller finds its addresses in the metadata of its pods, and the plugin
//! reads its state from its metrics.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::subnet::is_link_local;
use ferrolb_core::reason::Reason;

/// The namespace of the pods, which exists before FerroLB is installed.
pub const NAMESPACE: &str = "kube-system";

/// The name of the static pod or DaemonSet, and the value of the label `app.kubernetes.io/name`.
pub const NAME: &str = "ferrolb-control-plane";

/// Selects the pods.
pub const SELECTOR: &str = "app.kubernetes.io/name=ferrolb-control-plane";

/// The pod annotation that lists the addresses, separated by commas.
pub const ADDRESSES_ANNOTATION: &str = "ferrolb.io/control-plane-addresses";

/// The default location of the key on each node.
pub const KEY_FILE: &str = "/etc/ferrolb/control-plane/key";

/// The default port of the API server.
pub const API_SERVER_PORT: u16 = 6443;

/// The default UDP port for gossip.
pub const GOSSIP_PORT: u16 = 7975;

/// The default admin port.
pub const ADMIN_PORT: u16 = 7976;

/// The metrics port of the printed manifests.
pub const METRICS_PORT: u16 = 7977;

/// The prefix of all metrics.
pub const METRICS_PREFIX: &str = "ferrolb_control_plane";

/// An invalid control plane address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The text is not an IP address.
    #[error(
        "not an IP address; write one such as 192.0.2.10 or 2001:db8::10, without a prefix length or port"
    )]
    Syntax,
    /// No host on a LAN can have this address.
    #[error("not a host address on a LAN; use a free address in the subnet of the control plane nodes")]
    NotUnicast,
    /// Two addresses have the same family.
    #[error("{0} and {1} have the same IP family; give at most one IPv4 and one IPv6 address")]
    SameFamily(IpAddr, IpAddr),
}

/// A fault of one node's program, exported as the label `reason` of `ferrolb_control_plane_fault`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Fault {
    /// No working interface matches, or it has no other address of the VIP's family.
    NoInterface,
    /// The VIP is outside the interface's subnets, or is a network or broadcast address.
    AddressOffLink,
    /// Another host or program uses the VIP.
    AddressConflict,
    /// The local API server's certificate lacks the VIP.
    CertificateMismatch,
    /// Gossip from a configured peer cannot be decrypted.
    GossipKeyMismatch,
    /// The kernel rejected the nftables rules.
    DeliveryFailed,
    /// The local API server accepts neither an anonymous readiness check nor a token.
    ReadinessUnknown,
    /// The local API server does not listen on the node's address in the VIP's family.
    ApiServerNotListening,
    /// While the VIP is being taken over from another program, something listens on the VIP, on a port that does not
    /// lead to the API server.
    PortNotMapped,
}

/// A fault's row in the table of reasons.
struct Texts {
    reason: Reason,
    message: &'static str,
    fix: &'static str,
}

/// Parses one address.
///
/// # Errors
/// If it is not a unicast address that clients on a LAN can resolve.
pub fn parse_address(text: &str) -> Result<IpAddr, AddressError> {
    let address: IpAddr = text.trim().parse().map_err(|_| AddressError::Syntax)?;
    let is_special = match address {
        // 0.0.0.0/8 and 240.0.0.0/4 are reserved.
        IpAddr::V4(address) => matches!(address.octets(), [0 | 240.., ..]),
        IpAddr::V6(address) => address.is_unspecified() || address.to_ipv4_mapped().is_some(),
    };
    if is_special || address.is_loopback() || address.is_multicast() || is_link_local(address) {
        Err(AddressError::NotUnicast)
    } else {
        Ok(address)
    }
}

/// Indexes addresses by family.
///
/// # Errors
/// If a family has two different addresses.
pub fn by_family(addresses: &[IpAddr]) -> Result<BTreeMap<Family, IpAddr>, AddressError> {
    let mut found = BTreeMap::new();
    for &address in addresses {
        if let Some(other) = found.insert(Family::of(address), address)
            && other != address
        {
            return Err(AddressError::SameFamily(other, address));
        }
    }
    Ok(found)
}

/// The valid addresses in a pod's [`ADDRESSES_ANNOTATION`].
pub fn annotated_addresses(annotations: &BTreeMap<String, String>) -> impl Iterator<Item = IpAddr> {
    let lists = annotations.get(ADDRESSES_ANNOTATION).into_iter();
    lists.flat_map(|list| list.split(',')).flat_map(parse_address)
}

impl Fault {
    /// All faults of this release.
    pub const ALL: &[Self] = &[
        Self::NoInterface,
        Self::AddressOffLink,
        Self::AddressConflict,
        Self::CertificateMismatch,
        Self::GossipKeyMismatch,
        Self::DeliveryFailed,
        Self::ReadinessUnknown,
        Self::ApiServerNotListening,
        Self::PortNotMapped,
    ];

    /// The stable reason code.
    pub const fn as_str(self) -> &'static str {
        self.reason().as_str()
    }

    /// The row of the table of reasons.
    pub const fn reason(self) -> Reason {
        self.texts().reason
    }

    /// What is wrong.
    pub const fn message(self) -> &'static str {
        self.texts().message
    }

    /// How to fix it.
    pub const fn fix(self) -> &'static str {
        self.texts().fix
    }

    const fn texts(self) -> Texts {
        // The `const` blocks look the texts up at compile time, so the speaker does not link the whole table.
        const fn of(reason: Reason) -> Texts {
            Texts {
                reason,
                message: reason.meaning(),
                fix: reason.fix(),
            }
        }
        match self {
            Self::NoInterface => const { of(Reason::ControlPlaneNoInterface) },
            Self::AddressOffLink => const { of(Reason::AddressOffLink) },
            Self::AddressConflict => const { of(Reason::ControlPlaneConflict) },
            Self::CertificateMismatch => const { of(Reason::CertificateMismatch) },
            Self::GossipKeyMismatch => const { of(Reason::ControlPlaneKeyMismatch) },
            Self::DeliveryFailed => const { of(Reason::DeliveryFailed) },
            Self::ReadinessUnknown => const { of(Reason::ReadinessUnknown) },
            Self::ApiServerNotListening => const { of(Reason::ApiServerNotListening) },
            Self::PortNotMapped => const { of(Reason::PortNotMapped) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_lan_host_addresses() {
        for text in ["192.0.2.10", "10.0.0.0", "2001:db8::10", " fd00::1 "] {
            assert!(parse_address(text).is_ok(), "{text}");
        }
        for text in ["", "api.example.org", "192.0.2.10/24", "192.0.2.10:6443", "[::1]"] {
            assert_eq!(parse_address(text), Err(AddressError::Syntax), "{text}");
        }
        for text in [
            "0.0.0.0",
            "127.0.0.1",
            "169.254.1.1",
            "224.0.0.18",
            "255.255.255.255",
            "::",
            "::1",
            "fe80::1",
            "ff02::1",
            "::ffff:192.0.2.10",
        ] {
            assert_eq!(parse_address(text), Err(AddressError::NotUnicast), "{text}");
        }
    }

    #[test]
    fn allows_one_address_per_family() {
        let [one, other, ipv6] = ["192.0.2.1", "192.0.2.2", "2001:db8::1"].map(|text| text.parse().unwrap());
        assert_eq!(by_family(&[ipv6, one, one]).unwrap().len(), 2);
        assert_eq!(
            by_family(&[one, other]),
            Err(AddressError::SameFamily(one, other))
        );
    }

    #[test]
    fn annotation_keeps_its_valid_addresses() {
        let list = "192.0.2.1, nonsense,2001:db8::1".to_owned();
        let annotations = BTreeMap::from([(ADDRESSES_ANNOTATION.to_owned(), list)]);
        let addresses: Vec<_> = annotated_addresses(&annotations)
            .map(|it| it.to_string())
            .collect();
        assert_eq!(addresses, ["192.0.2.1", "2001:db8::1"]);
    }
}
