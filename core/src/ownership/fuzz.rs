//! Invariants that hold for any input from peers. Run with `cargo xtask fuzz ownership`.

use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Effect, MemberEvent, Message, Ownership};
use crate::k8s::node::{Boot, NodeName};
use crate::membership::MAX_MESSAGE;
use crate::time::Time;
use crate::util::fuzz_input;

mod seeds;

pub use seeds::seeds;

/// The start of each history, after the cold start.
const START: Time = Time::from_millis(10_000);

/// A speaker with working watches that owns all VIPs, and one without API access.
static INITIAL_STATES: LazyLock<[Ownership; 2]> = LazyLock::new(|| {
    [true, false].map(|follows_api| {
        let mut machine = seeds::mk_machine(0, follows_api, Time::ZERO);
        pass(&mut machine, Time::ZERO, START);
        assert_eq!(
            machine.plan().announcements.len(),
            if follows_api { 3 } else { 0 }
        );
        machine
    })
});

/// One input.
#[derive(Debug, Serialize, Deserialize)]
enum Step {
    /// A peer sends a message.
    Say { from: u8, boot: u8, message: Message },
    /// Membership reports a peer up.
    Up { of: u8, boot: u8 },
    /// Membership reports a peer down.
    Down { of: u8, boot: u8 },
    /// Milliseconds pass.
    Pass(u16),
}

/// Panics if a history violates an invariant. Its first byte selects the speaker.
pub fn check(bytes: &[u8]) {
    let Some((first, bytes)) = bytes.split_first() else {
        return;
    };
    let [with_api, without_api] = &*INITIAL_STATES;
    let mut machine = if first % 2 == 0 { with_api } else { without_api }.clone();
    let mut now = START;
    for step in fuzz_input::read(bytes) {
        match step {
            Step::Say { from, boot, message } => {
                let bytes = message.encode();
                assert_eq!(Message::decode(&bytes).as_ref(), Some(&message));
                if bytes.len() <= MAX_MESSAGE {
                    machine.handle_message(now, &name(from), Boot(boot.into()), message);
                }
            }
            Step::Up { of, boot } => machine.handle_member(now, &up(of, boot)),
            Step::Down { of, boot } => {
                let node = name(of);
                let boot = Boot(boot.into());
                machine.handle_member(now, &MemberEvent::Down { node, boot });
            }
            Step::Pass(millis) => {
                let end = now + Duration::from_millis(millis.into());
                pass(&mut machine, now, end);
                now = end;
            }
        }
        check_outputs(&mut machine);
    }
}

fn sent(machine: &mut Ownership) -> Vec<Message> {
    let effects = std::iter::from_fn(|| machine.poll_effect());
    let messages = effects.filter_map(|effect| match effect {
        Effect::Send { message, .. } => Some(message),
        Effect::Moved(_) | Effect::Unconfirmed { .. } => None,
    });
    messages.collect()
}

/// Lets time pass as the driver does.
fn pass(machine: &mut Ownership, mut now: Time, end: Time) {
    while let Some(due) = machine.poll_timeout().filter(|due| *due <= end) {
        now = now.max(due);
        machine.handle_timeout(now);
        check_outputs(machine);
    }
}

/// Checks that messages fit in a datagram and that only VIPs with a claim are announced.
fn check_outputs(machine: &mut Ownership) {
    for message in sent(machine) {
        let length = message.encode().len();
        assert!(length <= MAX_MESSAGE, "{length} bytes: {message:?}");
    }
    let claims = &machine.cluster_state().claims;
    let mut announced = machine.plan().announcements.keys();
    assert!(
        announced.all(|vip| claims.contains_key(vip)),
        "{:?}",
        machine.plan()
    );
}

fn name(number: u8) -> NodeName {
    format!("n{number}").into()
}

fn up(of: u8, boot: u8) -> MemberEvent {
    let node = name(of);
    let boot = Boot(boot.into());
    MemberEvent::Up { node, boot }
}

#[test]
fn seeds_satisfy_the_invariants() {
    for seed in seeds() {
        check(&seed);
    }
}
