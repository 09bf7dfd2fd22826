//! The VIP in front of three real API servers: one row for each situation, on IPv4 and IPv6 at once.
//!
//! It is one test, because the API servers are slow to start. In every row, `n1` has both VIPs at first.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::clock;
use ferrolb_tests::lab::ha::HaLab;

use self::Hypervisor::{DropsInvalid, FiltersSources, Plain};
use self::Situation::*;
use self::connections::Absence::{self, Killed, Silent, Stalled, Stopped};
use self::ports::Filter;
use self::site::{Access, Hypervisor, Site};
use crate::suite::sized;

mod connections;
mod health;
mod ports;
mod site;
mod take_over;

/// Each row's name is its `Debug` text. Rows that need the same API server flags are adjacent.
const ROWS: [(Situation, Suite); 34] = [
    (Ports(Filter::Firewalld), Suite::Default),
    (Ports(Filter::Ufw), Suite::Full),
    (Away(Silent, 1, Plain), Suite::Default),
    (Away(Silent, 1, DropsInvalid), Suite::Full),
    (Away(Silent, 4, Plain), Suite::Full),
    (Away(Silent, 4, DropsInvalid), Suite::Full),
    (Away(Stalled, 1, Plain), Suite::Full),
    (Away(Stalled, 1, FiltersSources), Suite::Full),
    (Away(Stalled, 4, DropsInvalid), Suite::Full),
    (Away(Killed, 1, Plain), Suite::Full),
    (Away(Killed, 1, DropsInvalid), Suite::Full),
    (Away(Stopped, 1, Plain), Suite::Full),
    (Away(Stopped, 10, DropsInvalid), Suite::Full),
    (ReusedPort(Silent), Suite::Full),
    (ReusedPort(Killed), Suite::Full),
    (SilentSwitch, Suite::Full),
    (SecondMove, Suite::Full),
    (SecondKill, Suite::Full),
    (Death(Plain), Suite::Default),
    (Death(DropsInvalid), Suite::Full),
    (Ports(Filter::HostPortFlag), Suite::Full),
    (KubeVip(Plain), Suite::Full),
    (KubeVip(DropsInvalid), Suite::Full),
    (KeepalivedWithHaproxy, Suite::Full),
    (KeepalivedMasterDies, Suite::Full),
    (EtcdFollowerHangs(Access::Token), Suite::Default),
    (EtcdLeaderHangs(Access::Token), Suite::Full),
    (EtcdFollowerHangs(Access::Refused), Suite::Full),
    (ShutdownWithDelay, Suite::Full),
    (EtcdFollowerHangs(Access::Anonymous), Suite::Full),
    (EtcdLeaderHangs(Access::Anonymous), Suite::Full),
    (ShutdownWithoutDelay, Suite::Full),
    (Ipv4OnlyApiServer, Suite::Full),
    (StartingApiServer, Suite::Full),
];

/// What happens to `n1`.
#[derive(Clone, Copy, Debug)]
enum Situation {
    Ports(Filter),
    /// For this many seconds.
    Away(Absence, u64, Hypervisor),
    ReusedPort(Absence),
    /// To all nodes, in 20 rounds.
    SilentSwitch,
    SecondMove,
    SecondKill,
    Death(Hypervisor),
    KubeVip(Hypervisor),
    KeepalivedWithHaproxy,
    KeepalivedMasterDies,
    EtcdFollowerHangs(Access),
    EtcdLeaderHangs(Access),
    ShutdownWithDelay,
    ShutdownWithoutDelay,
    Ipv4OnlyApiServer,
    StartingApiServer,
}

/// The smallest suite that has a row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Suite {
    Default,
    Full,
}

/// Three API servers start, and a request must finish within the 300 ms before a planned move.
mod alone {
    use super::*;

    /// `FERROLB_ROW` selects the rows of both suites whose name contains it. Semicolons separate a sequence of names.
    #[tokio::test(flavor = "multi_thread")]
    async fn serves_through_firewalls_failures_and_take_overs() -> Result<()> {
        let rows = match std::env::var("FERROLB_ROW") {
            Ok(names) => Vec::from_iter(names.split(';').flat_map(|name| {
                ROWS.into_iter()
                    .filter(move |(situation, _)| format!("{situation:?}").contains(name))
            })),
            Err(_) => Vec::from_iter(
                ROWS.into_iter()
                    .filter(|(_, suite)| *suite <= sized(Suite::Default, Suite::Full)),
            ),
        };
        ensure!(!rows.is_empty(), "no row matches FERROLB_ROW");
        let lab = HaLab::create()?;
        let mut site = Site::bootstrap(&lab).await?;
        let mut failed = Vec::new();
        for (situation, _) in rows {
            let began = clock::now();
            println!("{situation:?}");
            match check(&mut site, situation).await {
                Ok(()) => println!("    passed in {:.1?}", began.elapsed()),
                Err(error) => {
                    println!("    FAILED after {:.1?}: {error:#}", began.elapsed());
                    failed.push(situation);
                    site.stop_programs()?;
                }
            }
        }
        ensure!(failed.is_empty(), "these rows failed: {failed:?}");
        Ok(())
    }
}

async fn check(site: &mut Site<'_>, situation: Situation) -> Result<()> {
    site.set_hypervisors(match situation {
        Away(.., hypervisor) | Death(hypervisor) | KubeVip(hypervisor) => hypervisor,
        _ => Plain,
    })?;
    match situation {
        Ports(filter) => ports::match_the_filter(site, filter).await,
        Away(absence, seconds, hypervisor) => {
            connections::survive(site, absence, Duration::from_secs(seconds), hypervisor).await
        }
        ReusedPort(absence) => connections::survive_on_a_reused_port(site, absence).await,
        SilentSwitch => connections::survive_a_silent_switch(site).await,
        SecondMove => connections::survive_a_second_move(site).await,
        SecondKill => connections::do_not_loop(site).await,
        Death(_) => connections::are_reset_after_a_death(site).await,
        KubeVip(_) => take_over::from_kube_vip(site).await,
        KeepalivedWithHaproxy => take_over::from_keepalived(site).await,
        KeepalivedMasterDies => take_over::from_a_dead_master(site).await,
        EtcdFollowerHangs(access) => health::etcd_hangs(site, access, site.others[0]).await,
        EtcdLeaderHangs(access) => health::etcd_hangs(site, access, site.first).await,
        ShutdownWithDelay => health::shut_down(site, Access::Token).await,
        ShutdownWithoutDelay => health::shut_down(site, Access::Anonymous).await,
        Ipv4OnlyApiServer => health::ipv4_only(site).await,
        StartingApiServer => health::still_starting(site).await,
    }
}
