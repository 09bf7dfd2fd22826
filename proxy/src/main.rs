//! `ferrolb-proxy`: steers each connection to the node of its pod, so that it survives the loss of any other.
//!
//! ```text
//!  watches --> cluster --+               steering
//!                        +--> datapath ------------> kernel: plan --> ruleset --> diff --> nftables
//!  liveness --> peers ---+       ^                     |
//!                                +---------------------+ path probes, traffic samples
//! ```
//!
//! The kernel forwards the packets. `docs/contributing/datapath.md` describes their path.

#![forbid(unsafe_code)]

mod app;
mod args;
mod backend;
mod bridge;
mod cluster;
mod datapath;
mod diff;
mod gateways;
mod kernel;
mod metrics;
mod peers;
mod plan;
mod policy;
mod probe;
mod report;
mod ruleset;
#[cfg(test)]
mod simulation;
mod steering;
mod verdict;

use std::process::ExitCode;

use clap::Parser as _;

/// musl's own allocator is too slow; see `docs/performance.md`.
#[cfg(target_env = "musl")]
#[global_allocator]
static HEAP: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Err(error) = app::run(args::Args::parse()).await else {
        return ExitCode::SUCCESS;
    };
    let error = ferrolb_runtime::error::chain(error.as_ref());
    tracing::error!(event = "fatal_error", error, "Fatal error; exiting");
    #[expect(clippy::print_stderr, reason = "logging may be uninitialized or filtered")]
    {
        eprintln!("ferrolb-proxy: {error}");
    }
    ExitCode::FAILURE
}
