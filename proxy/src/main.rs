//! `ferrolb-proxy`: steers each connection to the node of its pod, so that it survives the loss of any other node.
//!
//! Each component imports only those below it.
//!
//! | Component | Job |
//! |---|---|
//! | `app` | Flags, the event loop and the Lease |
//! | `kernel` | Implements `backend` with nftables, conntrack, raw sockets and, beside Cilium, an eBPF program |
//! | `rules` | Turns a `steering` into nftables rules |
//! | `datapath` | The state machine of one IP family; chooses each Service's step: direct, masquerade or kube-proxy |
//! | `flows` | Which nodes may have a port's flows, and which flows to announce or forget |
//! | `health` | The detectors: peers, paths, clients and pods |
//! | `cluster` | The watches, and the Service ports that follow from them |
//! | `backend` | What the state machine needs from the node |
//! | `steering` | What a node should do with its traffic; the terms that all components share |
//!
//! The kernel forwards the packets. `docs/contributing/datapath.md` describes their path.

mod app;
mod backend;
mod cluster;
mod datapath;
mod flows;
mod health;
mod kernel;
mod rules;
#[cfg(test)]
mod simulation;
mod steering;

use std::env;
use std::process::ExitCode;

use clap::Parser as _;
use ferrolb_runtime::rollout;

/// musl's own allocator is too slow.
#[cfg(target_env = "musl")]
#[global_allocator]
static HEAP: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    // The same binary is also the init containers of a rolling update.
    let result = if env::args_os().nth(1).is_some_and(|word| word == rollout::COMMAND) {
        rollout::await_turn(env::args_os().skip(1)).await
    } else if let Some(arguments) = rollout::arguments_to_validate() {
        app::validate(arguments).await
    } else {
        app::run(app::Args::parse()).await
    };
    let Err(error) = result else {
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
