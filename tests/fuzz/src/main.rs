//! The libFuzzer harness behind `cargo xtask fuzz`.
//!
//! Each target's invariants and seed inputs are next to the code under test, where unit tests also use them.

#![no_main]

use std::path::PathBuf;
use std::sync::OnceLock;
use std::{env, fs};

use ferrolb_core::{bgp, membership, ownership, responder};
use libfuzzer_sys::fuzz_target;
use speaker::{netlink, router_discovery};

/// Only the speaker's fuzzed modules, because the whole crate would take minutes to build.
#[allow(dead_code, reason = "the harness opens no netlink socket")]
#[allow(unfulfilled_lint_expectations, reason = "the types are not public here")]
#[path = "../../../speaker/src"]
mod speaker {
    pub mod netlink;
    pub mod router_discovery;
}

/// Panics if an input violates an invariant.
type Check = fn(&[u8]);

static CHECK: OnceLock<Check> = OnceLock::new();

fuzz_target!(init: CHECK.get_or_init(select_target), |input: &[u8]| {
    CHECK.get_or_init(select_target)(input);
});

/// Selects the target named by `FERROLB_FUZZ`, and writes its seeds to `FERROLB_SEEDS` if that is set.
fn select_target() -> Check {
    let target = env::var("FERROLB_FUZZ").unwrap_or_default();
    let (check, seeds): (Check, Vec<Vec<u8>>) = match target.as_str() {
        "frames" => (responder::fuzz::check, responder::fuzz::seeds()),
        "gossip" => (membership::fuzz::check, membership::fuzz::seeds()),
        "ownership" => (ownership::fuzz::check, ownership::fuzz::seeds()),
        "interfaces" => (netlink::fuzz::check, netlink::fuzz::seeds()),
        "routers" => (router_discovery::fuzz::check, router_discovery::fuzz::seeds()),
        "bgp" => (bgp::session::fuzz::check, bgp::session::fuzz::seeds()),
        _ => panic!("unknown target FERROLB_FUZZ={target:?}; use `cargo xtask fuzz`"),
    };
    if let Some(directory) = env::var_os("FERROLB_SEEDS").map(PathBuf::from) {
        for (number, seed) in seeds.iter().enumerate() {
            fs::write(directory.join(format!("seed-{number}")), seed).expect("a directory for the seeds");
        }
    }
    check
}
