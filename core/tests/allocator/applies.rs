//! A12: an apply writes Services one at a time, and reaches a valid end state in every order.

mod sharers;
mod swaps;

use std::time::Duration;

use ferrolb_core::resources::request::Service;

use crate::objects::{mk_pool, quarantining};
use crate::world::World;

/// What the controller does between two writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Between {
    /// It sees all writes at once.
    Nothing,
    /// It makes a few calls, but does not finish.
    Steps,
    /// It runs, and the whole apply takes just under 10 s.
    Runs,
    Restarts,
    IsDown,
}

impl Between {
    const ALL: [Self; 5] = [
        Self::Nothing,
        Self::Steps,
        Self::Runs,
        Self::Restarts,
        Self::IsDown,
    ];
}

/// A pool with the default quarantine, and these Services with their addresses.
fn mk_world(services: &[Service]) -> World {
    let mut world = World::new();
    world
        .api
        .put_pool(quarantining(mk_pool("pool", &["10.0.0.0/29", "fd00::/125"]), 60));
    for service in services {
        world.api.create_service(service.clone());
    }
    world.run(Duration::from_secs(5));
    world
}

fn write(world: &mut World, service: &Service) {
    world
        .api
        .edit_service(&service.key, |stored| stored.request = service.request.clone());
}

/// Applies the Services in every order and at every pace. Checks each result right after the last write.
fn apply_in_every_order(start: &World, services: &[Service], check: impl Fn(&mut World, &str)) {
    write_in_every_order(
        start,
        services.len(),
        |world, index| write(world, &services[index]),
        check,
    );
}

/// The same for `count` writes of any kind.
fn write_in_every_order(
    start: &World,
    count: usize,
    write: impl Fn(&mut World, usize),
    check: impl Fn(&mut World, &str),
) {
    let gap = Duration::from_millis(9_990) / u32::try_from(count - 1).unwrap();
    for order in orders(count) {
        for between in Between::ALL {
            let mut world = start.clone();
            write(&mut world, order[0]);
            for index in &order[1..] {
                match between {
                    Between::Nothing | Between::IsDown => {}
                    Between::Steps => (0..4).for_each(|_| _ = world.step(0)),
                    Between::Runs => world.run(gap),
                    Between::Restarts => {
                        world.run(gap);
                        world.restart();
                        world.settle();
                    }
                }
                write(&mut world, *index);
            }
            if between == Between::IsDown {
                world.restart();
            }
            world.settle();
            check(&mut world, &format!("order {order:?}, {between:?}"));
            world.run(Duration::from_secs(120));
            world.assert_steady();
        }
    }
}

/// All permutations of `0..count`.
fn orders(count: usize) -> Vec<Vec<usize>> {
    let Some(last) = count.checked_sub(1) else {
        return vec![Vec::new()];
    };
    let insert_last =
        |order: Vec<usize>| (0..count).map(move |place| [&order[..place], &[last], &order[place..]].concat());
    orders(last).into_iter().flat_map(insert_last).collect()
}
