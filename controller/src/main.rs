//! The controller's entry point.

use std::process::ExitCode;

use clap::Parser;
use ferrolb_controller::args::CommandLine;
use ferrolb_controller::{app, crd_upgrade};
use ferrolb_runtime::{error, logging};
use tracing::error;

/// musl's own allocator is too slow.
#[cfg(target_env = "musl")]
#[global_allocator]
static HEAP: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    let only_upgrades_crds = std::env::var(crd_upgrade::VARIABLE).is_ok_and(|value| value == "true");
    let command_line = if only_upgrades_crds {
        CommandLine::parse_from(["ferrolb-controller"])
    } else {
        CommandLine::parse()
    };
    if let Err(refused) = logging::init(&command_line.args.log) {
        #[expect(clippy::print_stderr, reason = "logging is not initialized")]
        {
            eprintln!("ferrolb-controller: {refused}");
        }
        return ExitCode::from(2);
    }
    // The work is I/O-bound, so one thread is enough.
    let outcome = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(anyhow::Error::from)
        .and_then(|runtime| {
            if only_upgrades_crds {
                runtime.block_on(crd_upgrade::run(&command_line.args.client))
            } else {
                runtime.block_on(app::run_with(command_line))
            }
        });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            error!(
                event = "fatal_error",
                error = error::chain(error.as_ref()),
                "Fatal error; exiting"
            );
            ExitCode::FAILURE
        }
    }
}
