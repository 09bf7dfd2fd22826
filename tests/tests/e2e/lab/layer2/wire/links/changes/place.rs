//! Observes the frames that an interface sends for the second network's VIPs.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use ferrolb_tests::lab::clock;
use ferrolb_tests::lab::frames::{FramePort, Received};
use ferrolb_tests::timeouts::REACTION;

use super::super::hex;
use crate::lab::layer2::wire::answers::ndp;

/// The VIPs in wire format, the IPv6 VIP's group, and the requester.
const VIP4: &str = "cb0071c8";
const VIP6: &str = "20010db8000200000000000000000200";
const GROUP: &str = "ff0200000000000000000001ff000200";
const ASKER: &str = "02fe000000ff";
const ASKER4: &str = "cb007164";
const ASKER6: &str = "20010db8000200000000000000000100";

/// The frames of an announcement.
pub(super) const BURST: [&str; 3] = ["ARP request", "ARP reply", ADVERTISEMENT];
pub(super) const ADVERTISEMENT: &str = "advertisement";

/// The MLD report, from which a switch learns a membership.
pub(super) const REPORT: &str = "MLD report";

/// The time until the first frame of each kind.
pub(super) type Times = BTreeMap<&'static str, Duration>;

/// One interface that may answer, as clients see it.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) port: &'a FramePort,
    pub(super) interface: &'static str,
    pub(super) mac: &'static str,
}

impl Place<'_> {
    /// Waits for all these frames, and returns their arrival times relative to `since`.
    pub(super) fn hear(&self, since: SystemTime, wanted: &[&str]) -> Result<Times> {
        let (started, mut heard) = (clock::now(), Times::new());
        while !wanted.iter().all(|form| heard.contains_key(form)) {
            ensure!(
                started.elapsed() < REACTION,
                "{} sent only {heard:?} of {wanted:?}",
                self.mac
            );
            if let Some(frame) = self.port.next(REACTION)? {
                self.note(&frame, since, &mut heard);
            }
        }
        Ok(heard)
    }

    /// The frames received so far.
    pub(super) fn reported(&self, since: SystemTime) -> Result<Times> {
        let mut heard = Times::new();
        while let Some(frame) = self.port.next_queued()? {
            self.note(&frame, since, &mut heard);
        }
        Ok(heard)
    }

    /// Earlier frames may still be queued.
    fn note(&self, frame: &Received, since: SystemTime, heard: &mut Times) {
        if let Ok(after) = frame.at.duration_since(since)
            && let Some(meaning) = meaning(&frame.bytes, self.mac)
        {
            heard.entry(meaning).or_insert(after);
        }
    }

    /// Sends one request per VIP and waits for both replies.
    pub(super) fn ask(&self, since: SystemTime) -> Result<Times> {
        self.port.send(&hex(&format!(
            "ffffffffffff {ASKER} 0806 0001 0800 0604 0001 {ASKER} {ASKER4} 000000000000 {VIP4}"
        )))?;
        self.port.send(&ndp(
            &format!("3333ff000200 {ASKER}"),
            "ff",
            &format!("{ASKER6} {GROUP}"),
            &format!("8700 0000 00000000 {VIP6} 0101 {ASKER}"),
        ))?;
        self.hear(since, &["ARP answer", "NDP answer"])
    }
}

/// Classifies a frame from this MAC about the VIPs.
fn meaning(frame: &[u8], mac: &str) -> Option<&'static str> {
    let arp = |to: &str, operation: &str, target: &str| {
        format!("{to} {mac} 0806 0001 0800 0604 {operation} {mac} {VIP4} {target}")
    };
    let advertisement =
        |to_mac: &str, to: &str| format!("{to_mac} {mac} 86dd 60000000 0020 3a ff {VIP6} {to} 8800");
    let all = "ffffffffffff";
    let forms = [
        ("ARP request", arp(all, "0001", &format!("000000000000 {VIP4}"))),
        ("ARP reply", arp(all, "0002", &format!("{mac} {VIP4}"))),
        (
            ADVERTISEMENT,
            advertisement("333300000001", "ff020000000000000000000000000001"),
        ),
        ("ARP answer", arp(ASKER, "0002", &format!("{ASKER} {ASKER4}"))),
        ("NDP answer", advertisement(ASKER, ASKER6)),
    ];
    if let Some((form, _)) = forms.iter().find(|(_, bytes)| frame.starts_with(&hex(bytes))) {
        return Some(form);
    }
    // EXCLUDE with no sources (RFC 3810 section 5.2.12), as a change or a current-state record.
    let has_record = |kind: &str| {
        let record = hex(&format!("{kind} 00 0000 {GROUP}"));
        frame.windows(record.len()).any(|bytes| bytes == record)
    };
    let is_report = frame.starts_with(&hex(&format!("333300000016 {mac} 86dd")));
    (is_report && (has_record("04") || has_record("02"))).then_some(REPORT)
}
