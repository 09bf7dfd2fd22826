//! Allocator benchmark. `allocations SERVICES [POOLS]` prints the milliseconds needed to allocate addresses
//! to SERVICES Services, from one large pool or from POOLS pools of eight addresses.
//!
//! It uses the in-memory API server of the allocator's tests and times only the allocator. `cargo xtask bench
//! allocate` runs a release build, which is as fast as the controller's.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "includes test modules"
)]
#![allow(dead_code, unreachable_pub, reason = "only part of the test modules is used")]
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "it measures real time"
)]

#[path = "../tests/allocator/api.rs"]
mod api;
#[path = "../tests/allocator/objects.rs"]
mod objects;

use std::time::{Duration, Instant};
use std::{env, iter};

use ferrolb_core::allocator::{Allocator, Event};
use ferrolb_core::time::{Now, Time, Timestamp};

use crate::api::Api;
use crate::objects::{mk_pool, mk_service};

/// As in the controller.
#[cfg(target_env = "musl")]
#[global_allocator]
static HEAP: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

const NOW: Now = Now {
    time: Time::ZERO,
    wall: Timestamp(1_800_000_000),
};

/// Maximum in-flight requests, as in the controller.
const MAX_IN_FLIGHT: usize = 16;

/// An allocator and its accumulated run time.
#[derive(Default)]
struct Timed {
    allocator: Allocator,
    taken: Duration,
}

impl Timed {
    fn step<T>(&mut self, step: impl FnOnce(&mut Allocator) -> T) -> T {
        let started = Instant::now();
        let result = step(&mut self.allocator);
        self.taken += started.elapsed();
        result
    }
}

fn main() {
    let mut numbers = env::args().skip(1).map(|text| text.parse().expect("a number"));
    let services: usize = numbers.next().expect("how many Services");
    let pools: Option<usize> = numbers.next();

    let mut api = Api::default();
    match pools {
        None => api.put_pool(mk_pool("pool", &["10.0.0.0/8"])),
        Some(pools) => {
            for number in 0..pools {
                let addresses = format!("10.{}.{}.0/29", number / 256, number % 256);
                api.put_pool(mk_pool(&format!("p{number:03}"), &[&addresses]));
            }
        }
    }
    for number in 0..services {
        let mut service = mk_service(&format!("s{number}"));
        // Assume that at most 100 Services are created per second.
        service.created = Timestamp(service.created.0 + i64::try_from(number / 100).expect("a small number"));
        api.create_service(service);
    }
    let taken = allocate(&mut api);
    let assigned = api
        .services
        .values()
        .filter(|service| !service.status.ingress.is_empty());
    let expected = pools.map_or(services, |pools| services.min(8 * pools));
    assert_eq!(assigned.count(), expected, "Services with an address");
    println!("{:.2}", taken.as_secs_f64() * 1e3);
}

/// Runs the allocator until it is idle, and returns its run time.
fn allocate(api: &mut Api) -> Duration {
    let mut timed = Timed::default();
    let events = api.list().into_iter().chain([Event::Synced]);
    timed.step(|allocator| events.for_each(|event| allocator.apply(event, NOW)));
    // Reuse the buffers to keep their allocation out of the measurement.
    let (mut calls, mut outcomes) = (
        Vec::with_capacity(MAX_IN_FLIGHT),
        Vec::with_capacity(MAX_IN_FLIGHT),
    );
    loop {
        timed.step(|allocator| {
            let polled = iter::from_fn(|| allocator.poll_call(NOW));
            calls.extend(polled.take(MAX_IN_FLIGHT));
        });
        if calls.is_empty() {
            return timed.taken;
        }
        outcomes.extend(calls.drain(..).map(|(id, call)| (id, api.perform(&call))));
        timed.step(|allocator| {
            for (id, outcome) in outcomes.drain(..) {
                allocator.handle_outcome(id, outcome, NOW);
                while allocator.poll_kubernetes_event().is_some() {}
            }
        });
    }
}
