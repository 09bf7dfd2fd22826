//! The /64 prefix of a global IPv6 address. An ISP can change it, and pools with `followPrefix` then move along.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use super::address::Family;
use super::range::AddressRange;

/// A /64 in the global unicast range 2000::/3. SLAAC works with no other length (RFC 4291, section 2.5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Prefix(u64);

impl Prefix {
    /// The prefix of an address. `None` for IPv4, unique local and link-local addresses.
    pub fn of(address: IpAddr) -> Option<Self> {
        let IpAddr::V6(address) = address else { return None };
        let bits = (address.to_bits() >> 64) as u64;
        // The first three bits of 2000::/3 are 001.
        let is_global_unicast = bits >> 61 == 0b001;
        is_global_unicast.then_some(Self(bits))
    }

    /// Parses the form that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let address = text.strip_suffix("/64")?.parse().ok()?;
        Self::of(address)
    }

    /// The prefix that contains a whole range.
    pub(crate) fn of_range(range: AddressRange) -> Option<Self> {
        let spans_several_prefixes = range.first() >> 64 != range.last() >> 64;
        if range.family() != Family::V6 || spans_several_prefixes {
            return None;
        }
        Self::of(Ipv6Addr::from_bits(range.first()).into())
    }

    /// Moves a global IPv6 address into this prefix. Returns any other address unchanged.
    pub fn apply(self, address: IpAddr) -> IpAddr {
        match address {
            IpAddr::V6(v6) if Self::of(address).is_some() => {
                let interface_id = v6.to_bits() & u128::from(u64::MAX);
                Ipv6Addr::from_bits((u128::from(self.0) << 64) | interface_id).into()
            }
            _ => address,
        }
    }

    /// Moves a pool entry into this prefix, and keeps its CIDR or range notation. An entry that is not within one
    /// global /64 is returned unchanged.
    pub fn apply_to_entry(self, entry: &str) -> String {
        if entry.parse().ok().and_then(Self::of_range).is_none() {
            return entry.to_owned();
        }
        let separator = if entry.contains('/') { "/" } else { "-" };
        let replace = |part: &str| match part.trim().parse() {
            Ok(address) => self.apply(address).to_string(),
            // This part is the prefix length of a CIDR.
            Err(_) => part.to_owned(),
        };
        Vec::from_iter(entry.split(separator).map(replace)).join(separator)
    }

    /// The number of leading bits that two prefixes have in common.
    pub(crate) const fn common_bits(self, other: Self) -> u32 {
        (self.0 ^ other.0).leading_zeros()
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/64", Ipv6Addr::from_bits(u128::from(self.0) << 64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_only_the_prefix_of_global_entries() {
        let prefix = Prefix::parse("3fff:1:2:3::/64").unwrap();
        for (entry, expected) in [
            ("2001:db8::a:b:c:d", "3fff:1:2:3:a:b:c:d"),
            ("2001:db8::100/120", "3fff:1:2:3::100/120"),
            ("2001:db8::/64", "3fff:1:2:3::/64"),
            (" 2001:db8::1 - 2001:db8::9", "3fff:1:2:3::1-3fff:1:2:3::9"),
        ] {
            assert_eq!(prefix.apply_to_entry(entry), expected);
        }
        for entry in [
            "32.0.0.0/8",
            "fd00::1",
            "2001:db8::/63",
            "2001:db8::9-2001:db8::1",
            "",
        ] {
            assert_eq!(prefix.apply_to_entry(entry), entry);
        }
    }
}
