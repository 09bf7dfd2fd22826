//! Chooses the values, and puts the steps in a safe order.
//!
//! The cluster is prepared first, then FerroLB starts, and only then does another load balancer stop. FerroLB leaves
//! Services alone until it has a pool, so a pool that affects existing Services comes last, and is not in the values.

mod cilium;
mod cut_over;
mod datapath;
mod datapath_choice;
mod install;
mod k3s;
mod masquerade;
mod monitoring;
mod pool;
mod prepare;
mod range;

use anyhow::Result;

use self::pool::Pool;
use super::facts::Facts;
use super::plan::Plan;
use crate::commands::doctor::cilium::{Conflict, node_ipam_conflict};
use crate::commands::doctor::neighbors::Competitor;
use crate::finding;

pub(super) fn plan(facts: &Facts, ranges: &[String]) -> Result<Plan> {
    let mut plan = Plan {
        partial: facts.may_be_installed(),
        findings: facts.gaps.iter().map(|gap| gap.finding.clone()).collect(),
        ..Plan::default()
    };
    let pool = pool::choose(facts, ranges, &mut plan.findings)?;
    pool::set_values(facts, &pool, &mut plan);
    let datapath = datapath::choose(facts, &mut plan);
    prepare::leave_room(facts, datapath, &mut plan);
    monitoring::choose(facts, &mut plan);

    if matches!(pool, Pool::Refused) {
        plan.step("Fix the errors above, and run this command again.", Vec::new());
    } else {
        prepare::select_cluster(&facts.access, &mut plan);
        pool::ask(facts, &pool, &mut plan);
        prepare::allow_speakers(facts, &mut plan);
        prepare::enable_strict_arp(facts, &mut plan);
        install::add_step(facts, matches!(pool, Pool::InValues(_)), &mut plan);
        masquerade::remove_annotations(facts, datapath, &mut plan);
        take_over(facts, &pool, &mut plan);
        let text = format!("Check the result.{}", k3s::traefik_advice(facts));
        plan.step(text, vec!["kubectl ferrolb doctor".to_owned()]);
    }
    finding::sort(&mut plan.findings);
    Ok(plan)
}

/// Stops the other load balancers, but only if their Services then get addresses from FerroLB.
fn take_over(facts: &Facts, pool: &Pool, plan: &mut Plan) {
    if matches!(pool, Pool::Unknown | Pool::Missing) {
        return;
    }
    let gets_pools = facts.competitors().iter().all(|competitor| {
        facts
            .migrations
            .get(competitor)
            .is_some_and(|preview| preview.has_pools && preview.errors.is_empty())
    });
    let objects = &facts.cilium_objects;
    let replaces_cilium = facts.competitors().contains(&Competitor::Cilium);
    if gets_pools {
        k3s::remove_service_lb(facts, plan);
        end_conflicts(node_ipam_conflict(&facts.snapshot), plan);
    }
    if !replaces_cilium {
        end_conflicts(objects.pool_conflicts(&facts.snapshot), plan);
    }
    for competitor in facts.competitors() {
        cut_over::add_steps(facts, competitor, plan);
    }
    pool::create_last(facts, pool, plan);
    // Cilium may be what announces the Services until FerroLB does. Its own cut-over ends its announcements.
    if gets_pools && !replaces_cilium {
        end_conflicts(objects.policy_conflicts(&facts.snapshot), plan);
    }
}

fn end_conflicts(conflicts: impl IntoIterator<Item = Conflict>, plan: &mut Plan) {
    for conflict in conflicts {
        let text = format!("{}: {} {}.", conflict.object, conflict.message, conflict.cure);
        plan.step(text, conflict.commands);
    }
}
