//! Computes the patch from a claim's observed status to its desired status.
//!
//! The status only reports the election; announcements do not depend on it. A status with a higher epoch is newer
//! and is never overwritten.
//!
//! Both the controller and a speaker may write the diagnosis, which is the `Announced` condition.
//!
//! For example, n2 takes a VIP over at epoch 8 and patches a status that names n1 at epoch 7. If n1 still wants to
//! write epoch 7, it gets no patch.
//!
//! [Glossary](ferrolb_core::glossary): diagnosis, epoch.

use std::sync::Arc;

use ferrolb_core::k8s::condition::Condition;
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::interface::MacAddress;
use ferrolb_core::ownership::NamedOwner;
use ferrolb_core::reason::{MoveReason, Unannounced};
use ferrolb_core::resources::claim::Conflict;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::address_claim::{ClaimMove, ClaimOwner};
use ferrolb_crds::convert::claim::{self, ANNOUNCED, CONFLICT, status_epoch};
use ferrolb_crds::convert::condition::{self, api_condition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Map, Value, json};

use crate::source::{Desired, LastMove, Owner};

/// The status stored in the API server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Observed {
    /// `metadata.resourceVersion`: a patch applies to this version only.
    version: String,
    epoch: u64,
    owner: Option<Owner>,
    /// The `Conflict` condition. Boxed because it is rare.
    conflict: Option<Box<Condition>>,
    /// The `Announced` condition.
    diagnosis: Option<Box<Condition>>,
}

impl Observed {
    /// The status of a claim.
    pub(crate) fn of(claim: &AddressClaim) -> Self {
        let status = claim.status.as_ref();
        let owner = status.and_then(|status| status.owner.clone());
        let subnet = status.and_then(|status| status.subnet.as_ref());
        Self {
            version: claim.metadata.resource_version.clone().unwrap_or_default(),
            epoch: status_epoch(claim),
            owner: owner.map(|owner| Owner {
                node: owner.node.into(),
                interfaces: owner.interfaces,
                mac: owner.mac_address.as_deref().and_then(parse_mac),
                subnet: subnet.and_then(|text| text.parse().ok()),
            }),
            conflict: status.and_then(claim::conflict).map(Box::new),
            diagnosis: status
                .and_then(|status| condition::find(&status.conditions, ANNOUNCED))
                .map(Box::new),
        }
    }

    /// The owner's node name.
    pub(crate) fn owner_node(&self) -> Option<&NodeName> {
        self.owner.as_ref().map(|owner| &owner.node)
    }

    /// The owner's node name and epoch.
    pub(crate) fn named_owner(&self) -> Option<NamedOwner> {
        Some(NamedOwner {
            node: self.owner_node()?.clone(),
            epoch: self.epoch,
        })
    }

    /// Whether the claim has no owner, but a conflict or a speaker's diagnosis.
    pub(crate) fn has_speaker_conditions(&self) -> bool {
        self.owner.is_none()
            && (self.conflict.is_some() || self.diagnosis.as_deref().is_some_and(is_from_speaker))
    }

    /// The merge patch for a claim that has no election, because only BGP advertises it.
    pub(crate) fn unelected_patch(&self, diagnosis: Option<&Condition>) -> Option<Value> {
        if let Some(diagnosis) = diagnosis
            && self.conflict.is_none()
        {
            return diagnosis_patch(diagnosis, self);
        }
        // Either no diagnosis is wanted, or a stored conflict must be removed first. Remove the conditions that
        // speakers wrote, and keep the controller's conditions.
        if !self.has_speaker_conditions() {
            return None;
        }
        let from_controller = self
            .diagnosis
            .as_deref()
            .filter(|stored| !is_from_speaker(stored));
        let conditions = from_controller.map(|stored| [api_condition(ANNOUNCED, stored)]);
        Some(json!({"metadata": {"resourceVersion": self.version}, "status": {"conditions": conditions}}))
    }

    /// Whether this is a later version of the claim.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        let number = |observed: &Self| observed.version.parse::<u64>().ok();
        match (number(self), number(other)) {
            (Some(this), Some(other)) => this > other,
            // Non-numeric versions cannot be compared, so the latest read wins.
            _ => true,
        }
    }
}

impl Desired {
    /// The desired status of an address that no node can announce.
    pub(crate) fn unannounced(diagnosis: Arc<Condition>) -> Self {
        Self {
            // `patch` ignores every other field when there is a diagnosis, so these are placeholders.
            epoch: 0,
            owner: None,
            since: Timestamp::UNIX_EPOCH,
            last_move: LastMove {
                from: None,
                reason: MoveReason::Unowned,
            },
            conflict: None,
            conflicting_host: None,
            diagnosis: Some(diagnosis),
        }
    }

    /// The merge patch to this status; `None` if the stored status matches or has a higher epoch.
    pub(crate) fn patch(&self, observed: &Observed) -> Option<Value> {
        if let Some(diagnosis) = &self.diagnosis {
            return diagnosis_patch(diagnosis, observed);
        }
        if self.epoch < observed.epoch {
            return None;
        }
        let is_new_epoch = self.epoch > observed.epoch;
        let is_same_conflict = Condition::say_same(self.conflict.as_deref(), observed.conflict.as_deref());
        let is_same_owner = self.owner.as_deref() == observed.owner.as_ref();
        if !is_new_epoch && is_same_conflict && is_same_owner {
            return None;
        }
        let mut status = Map::new();
        status.insert("epoch".to_owned(), json!(self.epoch));
        status.insert("owner".to_owned(), self.owner_value());
        // A merge patch keeps omitted fields, so the subnet remains after the owner is cleared.
        if let Some(owner) = &self.owner {
            let subnet = owner.subnet.as_ref().map(ToString::to_string);
            status.insert("subnet".to_owned(), json!(subnet));
        }
        // This patch makes a stored diagnosis obsolete, so remove it. The early return above ignores the diagnosis on
        // purpose. Otherwise the controller could write one, this speaker would remove it, and both would repeat that
        // forever.
        if !is_same_conflict || observed.diagnosis.is_some() {
            let conflict = self
                .conflict
                .as_ref()
                .map(|conflict| [api_condition(CONFLICT, conflict)]);
            status.insert("conditions".to_owned(), json!(conflict));
        }
        // The owner can also differ at the same epoch, if another writer wrongly cleared or replaced it. `lastMove`
        // is then restored along with the owner.
        if is_new_epoch || self.owner_node() != observed.owner_node() {
            let LastMove { from, reason } = &self.last_move;
            let moved = ClaimMove {
                from: from.as_ref().map(ToString::to_string),
                reason: reason.as_str().to_owned(),
                at: MicroTime(self.since),
            };
            // An unknown `from` must remove the stored value.
            status.insert("lastMove".to_owned(), with_nulls(json!(moved), &["from"]));
        }
        Some(json!({"metadata": {"resourceVersion": observed.version}, "status": status}))
    }

    fn owner_node(&self) -> Option<&NodeName> {
        self.owner.as_ref().map(|owner| &owner.node)
    }

    fn owner_value(&self) -> Value {
        let Some(owner) = &self.owner else {
            return Value::Null;
        };
        let owner = ClaimOwner {
            node: owner.node.to_string(),
            interfaces: owner.interfaces.clone(),
            mac_address: owner.mac.map(|mac| mac.to_string()),
            since: Some(MicroTime(self.since)),
        };
        with_nulls(json!(owner), &["interfaces", "macAddress"])
    }
}

/// Sets the `Announced` condition of a claim without an owner.
///
/// If gossip is partitioned, one speaker on each side writes a diagnosis, and the two may differ. The one with the
/// later timestamp stays, so that the speakers do not keep overwriting each other.
fn diagnosis_patch(diagnosis: &Condition, observed: &Observed) -> Option<Value> {
    let is_current = observed.diagnosis.as_ref().is_some_and(|stored| {
        stored.says_same(diagnosis) || (is_from_speaker(stored) && stored.since >= diagnosis.since)
    });
    // Write no diagnosis while another host uses the address. Only an owner's patch removes a diagnosis, and the
    // status of such an address gets no owner. A wrong diagnosis would therefore stay forever.
    let is_in_use = observed
        .conflict
        .as_ref()
        .is_some_and(|conflict| conflict.reason == Conflict::InUse.as_str());
    if is_current || is_in_use || observed.owner.is_some() {
        return None;
    }
    let conflict = observed
        .conflict
        .iter()
        .map(|conflict| api_condition(CONFLICT, conflict));
    let conditions: Vec<_> = conflict.chain([api_condition(ANNOUNCED, diagnosis)]).collect();
    Some(json!({"metadata": {"resourceVersion": observed.version}, "status": {"conditions": conditions}}))
}

/// Parses six hexadecimal numbers with colons between them.
fn parse_mac(text: &str) -> Option<MacAddress> {
    let octets = text.split(':').map(|octet| u8::from_str_radix(octet, 16).ok());
    let octets: Vec<u8> = octets.collect::<Option<_>>()?;
    octets.try_into().ok().map(MacAddress)
}

fn is_from_speaker(diagnosis: &Condition) -> bool {
    Unannounced::from_code(&diagnosis.reason).is_from_speaker()
}

/// Sets absent fields to null, so that a merge patch removes them.
fn with_nulls(mut value: Value, fields: &[&str]) -> Value {
    if let Some(object) = value.as_object_mut() {
        for field in fields {
            object.entry(*field).or_insert(Value::Null);
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mk_owner(node: &str) -> Owner {
        Owner {
            node: node.into(),
            interfaces: vec!["eth0".to_owned()],
            mac: Some(MacAddress([2, 0, 0, 0, 0, 1])),
            subnet: Some("192.0.2.0/24".parse().expect("a literal subnet")),
        }
    }

    fn mk_observed(epoch: u64, owner: Option<Owner>) -> Observed {
        Observed {
            version: "41".to_owned(),
            epoch,
            owner,
            conflict: None,
            diagnosis: None,
        }
    }

    fn mk_conflict(mac: &str) -> Option<Condition> {
        Some(Condition::new(true, "ForeignHost", format!("{mac} uses it, too")))
    }

    fn mk_desired(epoch: u64, owner: Option<Owner>) -> Desired {
        Desired {
            epoch,
            owner: owner.map(Arc::new),
            since: "2026-01-02T03:04:05.000006Z".parse().expect("a literal time"),
            last_move: LastMove {
                from: None,
                reason: MoveReason::NodeDown,
            },
            conflict: None,
            conflicting_host: None,
            diagnosis: None,
        }
    }

    #[test]
    fn new_epoch_writes_the_full_status() {
        let desired = mk_desired(7, Some(mk_owner("n1")));
        assert_eq!(
            desired.patch(&mk_observed(6, Some(mk_owner("n2")))),
            Some(json!({
                "metadata": {"resourceVersion": "41"},
                "status": {
                    "epoch": 7,
                    "owner": {
                        "node": "n1", "interfaces": ["eth0"], "macAddress": "02:00:00:00:00:01",
                        "since": "2026-01-02T03:04:05.000006Z",
                    },
                    "subnet": "192.0.2.0/24",
                    "lastMove": {"from": null, "reason": "NodeDown", "at": "2026-01-02T03:04:05.000006Z"},
                },
            }))
        );
    }

    #[test]
    fn matching_status_needs_no_patch() {
        let desired = mk_desired(7, Some(mk_owner("n1")));
        assert_eq!(desired.patch(&mk_observed(7, Some(mk_owner("n1")))), None);
        assert_eq!(mk_desired(7, None).patch(&mk_observed(7, None)), None);
    }

    #[test]
    fn a_higher_epoch_is_left_alone() {
        assert_eq!(
            mk_desired(7, Some(mk_owner("n1"))).patch(&mk_observed(8, None)),
            None
        );
        assert_eq!(
            mk_desired(7, None).patch(&mk_observed(8, Some(mk_owner("n2")))),
            None
        );
    }

    #[test]
    fn withdrawing_removes_the_owner_and_says_why() {
        let patch = mk_desired(7, None).patch(&mk_observed(7, Some(mk_owner("n1"))));
        let moved = json!({"from": null, "reason": "NodeDown", "at": "2026-01-02T03:04:05.000006Z"});
        let status = json!({"epoch": 7, "owner": null, "lastMove": moved});
        let expected = json!({"metadata": {"resourceVersion": "41"}, "status": status});
        assert_eq!(patch, Some(expected));
    }

    #[test]
    fn restoring_the_owner_restores_last_move() {
        let moved = json!({"from": null, "reason": "NodeDown", "at": "2026-01-02T03:04:05.000006Z"});
        for named in [None, Some(mk_owner("n2"))] {
            let patch = mk_desired(7, Some(mk_owner("n1"))).patch(&mk_observed(7, named));
            assert_eq!(patch.expect("it names another")["status"]["lastMove"], moved);
        }
    }

    #[test]
    fn interface_change_keeps_last_move() {
        let mut owner = mk_owner("n1");
        owner.interfaces = vec!["eth1".to_owned()];
        owner.mac = None;
        owner.subnet = None;
        let patch = mk_desired(7, Some(owner)).patch(&mk_observed(7, Some(mk_owner("n1"))));
        let status = patch.expect("the interface changed")["status"].clone();
        assert_eq!(status["owner"]["interfaces"], json!(["eth1"]));
        assert_eq!(
            status["owner"].get("macAddress"),
            Some(&Value::Null),
            "the old one must go"
        );
        assert_eq!(
            status.get("subnet"),
            Some(&Value::Null),
            "the old one must go, too"
        );
        assert_eq!(status.get("lastMove"), None);
    }

    #[test]
    fn a_stored_mac_address_is_parsed_unless_it_is_malformed() {
        let mac = MacAddress([0xbc, 0x24, 0x11, 0, 0xff, 0x0a]);
        assert_eq!(parse_mac(&mac.to_string()), Some(mac));
        for text in ["", "bc:24:11:00:ff", "bc:24:11:00:ff:0a:01", "bc:24:11:00:ff:zz"] {
            assert_eq!(parse_mac(text), None, "{text}");
        }
    }

    #[test]
    fn conflict_is_written_once_and_cleared() {
        let mut desired = mk_desired(7, Some(mk_owner("n1")));
        let mut observed = mk_observed(7, Some(mk_owner("n1")));
        desired.conflict = mk_conflict("02:00:00:00:00:09").map(Box::new);
        let patch = desired.patch(&observed).expect("the status differs");
        assert_eq!(patch["status"]["conditions"][0]["type"], "Conflict");
        assert_eq!(patch["status"].get("lastMove"), None, "nothing has moved");
        let began = mk_conflict("02:00:00:00:00:09")
            .map(|conflict| conflict.begin(None, ferrolb_core::time::Timestamp(7)));
        observed.conflict = began.map(Box::new);
        assert_eq!(desired.patch(&observed), None, "whenever it began");
        desired.conflict = None;
        let patch = desired.patch(&observed).expect("it is gone");
        assert_eq!(patch["status"].get("conditions"), Some(&Value::Null));
    }

    #[test]
    fn written_status_round_trips() {
        let mut desired = mk_desired(7, Some(mk_owner("n1")));
        desired.conflict = mk_conflict("02:00:00:00:00:09").map(Box::new);
        let mut claim = desired.patch(&Observed::default()).expect("the status differs");
        claim["apiVersion"] = json!("ferrolb.io/v1alpha1");
        claim["kind"] = json!("AddressClaim");
        claim["spec"] = json!({"address": "192.0.2.255"});
        let stored = serde_json::from_value(claim).expect("a claim");
        assert_eq!(desired.patch(&Observed::of(&stored)), None);
    }

    fn mk_diagnosis(reason: &str, second: i64) -> Condition {
        Condition::new(false, reason, String::new()).begin(None, ferrolb_core::time::Timestamp(second))
    }

    #[test]
    fn diagnosis_replaces_only_an_older_one_or_the_controllers() {
        let desired = Desired::unannounced(mk_diagnosis("NoInterface", 5).into());
        assert_eq!(desired.patch(&mk_observed(7, Some(mk_owner("n2")))), None);
        for (reason, second, is_replaced) in [
            ("NoInterface", 1, false),
            ("SpeakerDown", 4, true),
            ("SpeakerDown", 5, false),
            ("NoSpeaker", 9, true),
        ] {
            let mut observed = mk_observed(7, None);
            observed.diagnosis = Some(mk_diagnosis(reason, second).into());
            assert_eq!(
                desired.patch(&observed).is_some(),
                is_replaced,
                "{reason} at {second}"
            );
        }
    }

    #[test]
    fn address_in_use_gets_no_diagnosis() {
        let desired = Desired::unannounced(mk_diagnosis("NoInterface", 5).into());
        let mut observed = mk_observed(7, None);
        assert!(desired.patch(&observed).is_some());
        observed.conflict = Some(Condition::new(true, "InUse", String::new()).into());
        assert_eq!(desired.patch(&observed), None);
    }

    #[test]
    fn diagnosis_is_removed_only_along_with_another_change() {
        let mut observed = mk_observed(7, Some(mk_owner("n1")));
        observed.diagnosis = Some(mk_diagnosis("NoSpeakerReady", 1).into());
        assert_eq!(mk_desired(7, Some(mk_owner("n1"))).patch(&observed), None);
        let patch = mk_desired(8, Some(mk_owner("n1")))
            .patch(&observed)
            .expect("a new epoch");
        assert_eq!(patch["status"].get("conditions"), Some(&Value::Null));
    }

    #[test]
    fn clearing_removes_only_the_conditions_of_speakers() {
        let conditions =
            |observed: &Observed| Some(observed.unelected_patch(None)?["status"]["conditions"].clone());
        let mut observed = mk_observed(7, None);
        observed.diagnosis = Some(mk_diagnosis("NoAdvertisement", 1).into());
        assert_eq!(conditions(&observed), Some(Value::Null));
        observed.diagnosis = Some(mk_diagnosis("NoSpeaker", 1).into());
        assert_eq!(conditions(&observed), None);
        observed.conflict = mk_conflict("02:00:00:00:00:09").map(Box::new);
        assert_eq!(conditions(&observed).expect("a patch")[0]["reason"], "NoSpeaker");
        observed.owner = Some(mk_owner("n1"));
        assert_eq!(conditions(&observed), None);
    }

    #[test]
    fn orders_by_resource_version() {
        let at = |version: &str| Observed {
            version: version.to_owned(),
            ..Observed::default()
        };
        assert!(at("10").is_newer_than(&at("9")));
        assert!(!at("9").is_newer_than(&at("9")));
        assert!(
            at("b").is_newer_than(&at("9")),
            "no number: the last one read counts"
        );
    }
}
