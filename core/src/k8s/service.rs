//! Service keys, ports and traffic policies.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::{Arc, LazyLock};

use foldhash::fast::RandomState;
use serde::{Deserialize, Serialize};

/// Maximum length of a DNS label.
const MAX_LABEL: usize = 63;

/// Namespace and name of a Service.
///
/// Keys are cloned and looked up constantly, so clones share one string and the hash is cached.
#[derive(Clone, Eq, Serialize, Deserialize)]
#[serde(from = "(String, String)", into = "(String, String)")]
pub struct ServiceKey {
    /// `namespace/name`.
    text: Arc<str>,
    /// Where the namespace ends.
    slash: u32,
    hash: u32,
}

/// Randomly seeded, so that users cannot choose names that collide.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

/// A transport protocol of a Service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

/// One port that a Service listens on; unique per VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ServicePort {
    /// The protocol.
    pub protocol: Protocol,
    /// The port number as clients see it.
    pub port: u16,
}

/// `externalTrafficPolicy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum TrafficPolicy {
    /// Any node may forward to any endpoint; the client's address may be masqueraded.
    #[default]
    Cluster,
    /// Only endpoints of the receiving node; the client's address is kept.
    Local,
}

impl ServiceKey {
    /// The key of `namespace/name`.
    pub fn new(namespace: impl AsRef<str>, name: impl AsRef<str>) -> Self {
        let namespace = namespace.as_ref();
        let name = name.as_ref();
        let text: Arc<str> = format!("{namespace}/{name}").into();
        Self {
            slash: u32::try_from(namespace.len()).expect("a namespace is shorter than 4 GiB"),
            hash: HASHER.hash_one(&*text) as u32,
            text,
        }
    }

    /// The namespace.
    pub fn namespace(&self) -> &str {
        self.split().0
    }

    /// The name within the namespace.
    pub fn name(&self) -> &str {
        self.split().1
    }

    /// Both, as `namespace/name`.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    fn split(&self) -> (&str, &str) {
        let (namespace, rest) = self.text.split_at(self.slash as usize);
        let (_slash, name) = rest.split_at(1);
        (namespace, name)
    }

    /// Whether the namespace and name are valid for a Service. A claim can contain arbitrary names.
    ///
    /// Both must be RFC 1123 labels, since newer Kubernetes versions allow a Service name to start with a
    /// digit.
    pub fn is_possible(&self) -> bool {
        [self.namespace(), self.name()].into_iter().all(is_dns_label)
    }
}

impl PartialEq for ServiceKey {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
            && self.slash == other.slash
            && (Arc::ptr_eq(&self.text, &other.text) || self.text == other.text)
    }
}

impl Ord for ServiceKey {
    fn cmp(&self, other: &Self) -> Ordering {
        if Arc::ptr_eq(&self.text, &other.text) {
            return Ordering::Equal;
        }
        self.split().cmp(&other.split())
    }
}

impl PartialOrd for ServiceKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for ServiceKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u32(self.hash);
    }
}

impl fmt::Display for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl fmt::Debug for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<(String, String)> for ServiceKey {
    fn from((namespace, name): (String, String)) -> Self {
        Self::new(namespace, name)
    }
}

impl From<ServiceKey> for (String, String) {
    fn from(key: ServiceKey) -> Self {
        (key.namespace().to_owned(), key.name().to_owned())
    }
}

impl Protocol {
    /// The value in the Kubernetes API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Sctp => "SCTP",
        }
    }
}

impl fmt::Display for ServicePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.protocol.as_str(), self.port)
    }
}

impl TrafficPolicy {
    /// The value in the Kubernetes API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "Cluster",
            Self::Local => "Local",
        }
    }
}

/// Whether `text` is an RFC 1123 label: 1 to 63 lowercase letters, digits and inner dashes.
fn is_dns_label(text: &str) -> bool {
    let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = text.as_bytes();
    bytes.len() <= MAX_LABEL
        && bytes.first().is_some_and(|first| is_alphanumeric(*first))
        && bytes.last().is_some_and(|last| is_alphanumeric(*last))
        && bytes.iter().all(|byte| is_alphanumeric(*byte) || *byte == b'-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_by_namespace_then_name_and_a_copy_is_equal() {
        let names = [("a", "x"), ("a", "y"), ("a-b", "a"), ("b", "x")];
        let keys = names.map(|(namespace, name)| ServiceKey::new(namespace, name));
        for (place, key) in keys.iter().enumerate() {
            for (other_place, (namespace, name)) in names.into_iter().enumerate() {
                let other = ServiceKey::new(namespace, name);
                assert_eq!(key.cmp(&other), place.cmp(&other_place), "{key} {other}");
                assert_eq!(*key == other, place == other_place, "{key} {other}");
            }
            assert_eq!(
                (key.cmp(&key.clone()), *key == key.clone()),
                (Ordering::Equal, true)
            );
        }
    }

    #[test]
    fn validates_namespace_and_name() {
        let (longest, too_long) = ("a".repeat(63), "a".repeat(64));
        for name in ["web", "w", "1-web", "web--1", &longest] {
            assert!(ServiceKey::new("default", name).is_possible(), "{name}");
            assert!(ServiceKey::new(name, "web").is_possible(), "{name}");
        }
        for name in [
            "", "no such", "Web", "-web", "web-", "a.b", "a/b", "web?x", "..", "ä", &too_long,
        ] {
            assert!(!ServiceKey::new("default", name).is_possible(), "{name}");
            assert!(!ServiceKey::new(name, "web").is_possible(), "{name}");
        }
    }
}
