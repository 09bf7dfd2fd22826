//! Converts BGP peers with their BFD profiles, and writes out MetalLB's defaults where FerroLB's differ.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::bgp::config::PORT;
use ferrolb_core::net::address::Family;
use serde_json::{Value, json};

use super::Entries;
use super::entry::Entry;
use super::formats::{PeerSpec, ProfileSpec, selectors};
use crate::commands::migrate::config::{Config, Password};
use crate::commands::migrate::convert::object;
use crate::commands::migrate::metallb::settings::{self, Version};
use crate::commands::migrate::metallb::{GROUP, PRODUCT};
use crate::commands::migrate::source::Source;
use crate::finding::{Finding, Reason, has_errors};
use crate::manifests::text;
use crate::output::short_list;
use crate::snapshot::target::is_name;

const DEFAULT_HOLD_SECONDS: u16 = 90;

/// From this version on, the hold time defaults to three times a given keepalive time.
const DERIVES_HOLD_TIME: Version = [0, 14, 9];
/// From this version on, a session carries only its own IP family by default.
const SEPARATES_FAMILIES: Version = [0, 15, 0];
/// The last version that reads the ConfigMap.
const READS_CONFIG_MAP: Version = [0, 12, 1];

/// What the conversion of a peer depends on, besides the peer.
struct Context<'a> {
    /// MetalLB's version, if the input shows it.
    version: Option<Version>,
    /// The profiles that peers use. `None` for one with an error.
    profiles: BTreeMap<&'a str, Option<ProfileSpec>>,
    /// Whether BGP advertises an IP family of which no peer has an address.
    has_family_without_peer: bool,
}

/// Adds the converted peers and their passwords to `config`. `advertised` has the families of the pools that BGP
/// advertises.
pub(super) fn convert(
    entries: &Entries<'_>,
    source: &Source,
    advertised: &BTreeSet<Family>,
    config: &mut Config,
) {
    let findings = &mut config.findings;
    let parsed = entries
        .peers
        .iter()
        .filter_map(|entry| Some((entry, entry.parse(findings)?)));
    let peers: Vec<(&Entry<'_>, PeerSpec)> = parsed.collect();
    let is_used = |profile: &&Entry<'_>| peers.iter().any(|(_, spec)| spec.bfd_profile == profile.name);
    let profiles = entries.profiles.iter().filter(is_used);
    let peer_families: BTreeSet<_> = peers
        .iter()
        .filter_map(|(_, spec)| address(spec))
        .map(Family::of)
        .collect();
    let context = Context {
        version: settings::version(source),
        profiles: profiles
            .map(|entry| (entry.name.as_str(), profile(entry, findings)))
            .collect(),
        has_family_without_peer: !advertised.is_subset(&peer_families),
    };
    let without_graceful_restart = peers.iter().filter(|(_, spec)| !spec.enable_graceful_restart);
    let without_graceful_restart: Vec<_> = without_graceful_restart.map(|(entry, _)| &entry.name).collect();
    if !without_graceful_restart.is_empty() {
        let message = format!(
            "These peers get graceful restart, so they keep a killed speaker's routes for up to 30 s: {}.",
            short_list(&without_graceful_restart, 5)
        );
        let fix = "To keep it off, set gracefulRestart: false in their BGPPeers.";
        findings.push(Finding::new(Reason::RoutesDiffer, "BGP", message).with_fix(fix));
    }
    for (entry, spec) in &peers {
        let mut entry_findings = entry.refuse_other_fields(&spec.rest);
        // An unsupported field can replace a required one, as `dynamicASN` does `peerASN`. Do not report both.
        if entry_findings.is_empty() {
            entry_findings.extend(missing_fields(entry, spec));
        }
        let password = password(entry, spec, &mut entry_findings);
        let mut fields = context.fields(entry, spec, password.is_some(), &mut entry_findings);
        let has_valid_profile = context.add_bfd(entry, spec, &mut fields, &mut entry_findings);
        // `finish` moves the peer's findings to `findings`, and returns the BGPPeer unless one is an error.
        let converted = entry.finish(fields, entry_findings, findings);
        if has_valid_profile && let Some(peer) = converted {
            config.bgp.peers.push(peer);
            config.bgp.passwords.extend(password);
        }
    }
}

impl Context<'_> {
    /// The MetalLB version whose defaults apply. An entry is a custom resource, or part of the legacy ConfigMap.
    fn version_of(&self, entry: &Entry<'_>) -> Option<Version> {
        if entry.is_resource() {
            self.version
        } else {
            Some(READS_CONFIG_MAP)
        }
    }

    /// The spec of FerroLB's BGPPeer, apart from BFD. `entry_findings` collects the findings about this peer.
    fn fields(
        &self,
        entry: &Entry<'_>,
        spec: &PeerSpec,
        has_password: bool,
        entry_findings: &mut Vec<Finding>,
    ) -> Value {
        let given = |value: &str| json!((!value.is_empty()).then_some(value));
        let (hold, keepalive) = self.timers(entry, spec, entry_findings);
        let port = (![0, PORT].contains(&spec.peer_port)).then_some(spec.peer_port);
        let family = self.only_family(entry, spec, entry_findings);
        let is_multihop = spec.ebgp_multi_hop && spec.peer_asn != local_asn(spec);
        object([
            ("address", given(&spec.peer_address)),
            ("port", port.into()),
            ("asn", spec.peer_asn.into()),
            ("localASN", local_asn(spec).into()),
            ("sourceAddress", given(&spec.source_address)),
            ("routerID", given(&spec.router_id)),
            ("holdTimeSeconds", hold.into()),
            ("keepaliveSeconds", keepalive.into()),
            ("nodeSelectors", json!(selectors(&spec.node_selectors))),
            ("passwordKey", json!(has_password.then_some(&entry.name))),
            ("families", json!(family.map(|family| [family.as_str()]))),
            ("multihop", is_multihop.then_some(true).into()),
        ])
    }

    /// The hold time and the keepalive time in seconds.
    fn timers(
        &self,
        entry: &Entry<'_>,
        spec: &PeerSpec,
        entry_findings: &mut Vec<Finding>,
    ) -> (u16, Option<u16>) {
        let given = seconds(entry, "hold", &spec.hold_time, entry_findings);
        let keepalive =
            seconds(entry, "keepalive", &spec.keepalive_time, entry_findings).filter(|seconds| *seconds > 0);
        let is_derived = self
            .version_of(entry)
            .is_none_or(|version| version >= DERIVES_HOLD_TIME);
        let hold = match (given, keepalive) {
            (Some(hold), _) if hold > 0 => hold,
            (_, Some(keepalive)) if is_derived => keepalive.saturating_mul(3),
            _ => DEFAULT_HOLD_SECONDS,
        };
        let mut changed = |field: &str, message: String| {
            entry_findings.push(Finding::new(Reason::TimerChanged, entry.origin(field), message));
        };
        if given == Some(0) {
            changed(
                "holdTime",
                format!("The hold time 0 becomes {hold} s, because FerroLB always sends keepalives."),
            );
        }
        if let Some(keepalive) = keepalive.filter(|seconds| *seconds > hold / 3) {
            changed(
                "keepaliveTime",
                format!(
                    "The keepalive time {keepalive} s becomes a third of the hold time, FerroLB's maximum."
                ),
            );
        }
        if !spec.connect_time.is_empty() {
            changed(
                "connectTime",
                "connectTime is dropped, because FerroLB chooses the time between attempts.".to_owned(),
            );
        }
        (hold, keepalive.filter(|seconds| *seconds <= hold / 3))
    }

    /// The only IP family that the session carries, or `None` if it carries both.
    fn only_family(
        &self,
        entry: &Entry<'_>,
        spec: &PeerSpec,
        entry_findings: &mut Vec<Finding>,
    ) -> Option<Family> {
        let own = Family::of(address(spec)?);
        let has_both = match self.version_of(entry) {
            _ if spec.dual_stack_address_family => true,
            _ if spec.disable_mp => false,
            Some(version) => version < SEPARATES_FAMILIES,
            None if self.has_family_without_peer => {
                let message = "It gets the routes of both IP families, as from MetalLB before 0.15, because one family has no peer of its own.";
                let finding = Finding::new(Reason::FamiliesAssumed, entry.origin(""), message);
                entry_findings.push(finding.with_fix(format!(
                    "For a later MetalLB, set families: [{}], or run without -f.",
                    own.as_str()
                )));
                true
            }
            None => false,
        };
        (!has_both).then_some(own)
    }

    /// Adds the peer's BFD profile to `fields`. Returns false if that profile is missing or has an error.
    fn add_bfd(
        &self,
        entry: &Entry<'_>,
        spec: &PeerSpec,
        fields: &mut Value,
        entry_findings: &mut Vec<Finding>,
    ) -> bool {
        let name = spec.bfd_profile.as_str();
        if name.is_empty() {
            return true;
        }
        let profile = self.profiles.get(name);
        if profile.is_none() {
            let message = format!("Its BFD profile {name:?} does not exist.");
            entry_findings.push(entry.error(
                "bfdProfile",
                message,
                "Correct the name, or add the profile to the input.",
            ));
        }
        let (Some(Some(profile)), Some(fields)) = (profile, fields.as_object_mut()) else {
            return false;
        };
        let bfd = object([
            ("receiveIntervalMs", profile.receive_interval.into()),
            ("transmitIntervalMs", profile.transmit_interval.into()),
            ("multiplier", profile.detect_multiplier.into()),
            ("passive", profile.passive_mode.then_some(true).into()),
            ("minimumTTL", profile.minimum_ttl.into()),
        ]);
        // Even an empty object enables BFD.
        fields.insert("bfd".to_owned(), bfd);
        true
    }
}

fn address(spec: &PeerSpec) -> Option<IpAddr> {
    spec.peer_address.parse().ok()
}

const fn local_asn(spec: &PeerSpec) -> u32 {
    if spec.local_asn > 0 {
        spec.local_asn
    } else {
        spec.my_asn
    }
}

fn missing_fields(entry: &Entry<'_>, spec: &PeerSpec) -> Vec<Finding> {
    let required = [
        (spec.peer_address.is_empty(), "peerAddress", "peer-address"),
        (spec.peer_asn == 0, "peerASN", "peer-asn"),
        (spec.my_asn == 0, "myASN", "my-asn"),
    ];
    let missing = required.into_iter().filter(|(is_missing, ..)| *is_missing);
    missing
        .map(|(_, in_resource, in_file)| if entry.is_resource() { in_resource } else { in_file })
        .map(|field| entry.error("", format!("The field {field} is missing."), "Add it."))
        .collect()
}

/// Parses a timer into whole seconds. `None` if it is unset or invalid.
fn seconds(entry: &Entry<'_>, timer: &str, duration: &str, entry_findings: &mut Vec<Finding>) -> Option<u16> {
    if duration.is_empty() {
        return None;
    }
    // The parser panics on a negative or huge term.
    let is_safe = duration.len() <= 12 && !duration.contains('-');
    let parsed = if is_safe {
        duration.parse::<kube::core::Duration>().ok()
    } else {
        None
    };
    let seconds = parsed.and_then(|parsed| u16::try_from(Duration::from(parsed).as_secs()).ok());
    if seconds.is_none() {
        let message = format!("The {timer} time {duration:?} is not valid.");
        entry_findings.push(entry.error(
            duration,
            message,
            "Use a duration such as 90s, of at most 65535s.",
        ));
    }
    seconds
}

fn profile(entry: &Entry<'_>, findings: &mut Vec<Finding>) -> Option<ProfileSpec> {
    let spec: ProfileSpec = entry.parse(findings)?;
    let mut entry_findings = entry.refuse_other_fields(&spec.rest);
    if spec.echo_mode {
        let field = if entry.is_resource() {
            "echoMode"
        } else {
            "echo-mode"
        };
        let message = format!("The field {field} cannot be carried over: FerroLB has no BFD echo.");
        entry_findings.push(entry.error(
            field,
            message,
            "Remove it, and shorten the intervals if you need to.",
        ));
    }
    let is_valid = !has_errors(&entry_findings);
    findings.extend(entry_findings);
    is_valid.then_some(spec)
}

/// Where the user can get the peer's password, if it has one.
fn password(entry: &Entry<'_>, spec: &PeerSpec, entry_findings: &mut Vec<Finding>) -> Option<Password> {
    let is_set = |value: &Value| !value.is_null() && value.as_str() != Some("");
    let name = &entry.name;
    let secret = text(&spec.password_secret, "/name");
    let namespace = Some(entry.object.namespace()).filter(|name| !name.is_empty());
    let namespace = namespace.unwrap_or(PRODUCT.default_namespace);
    let has_secret = match &spec.password_secret {
        Value::Object(fields) => fields
            .iter()
            .any(|(key, value)| key != "namespace" && is_set(value)),
        other => is_set(other),
    };
    // The arguments of a `kubectl get` that prints the password. There are none for the legacy ConfigMap.
    let arguments = match (is_set(&spec.password), has_secret) {
        (false, false) => return None,
        (true, false) => entry
            .is_resource()
            .then(|| format!("bgppeers.{GROUP} {name} -o jsonpath='{{.spec.password}}'")),
        (false, true) if !secret.is_empty() => {
            is_name(secret).then(|| format!("secret {secret} -o jsonpath='{{.data.password}}' | base64 -d"))
        }
        (_, true) => {
            let message = "It needs either password or passwordSecret.name, and not both.";
            entry_findings.push(entry.error("passwordSecret", message, "Correct it."));
            return None;
        }
    };
    Some(Password {
        key: name.clone(),
        // Only valid names go into a shell command.
        command: match arguments {
            Some(arguments) if is_name(namespace) => Some(format!("kubectl -n {namespace} get {arguments}")),
            _ => None,
        },
    })
}
