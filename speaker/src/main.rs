//! `ferrolb-speaker`: parses the flags, runs the speaker, turns the outcome into an exit code.

use std::env;
use std::process::ExitCode;

use clap::Parser as _;
use ferrolb_runtime::rollout;
use ferrolb_speaker::command_line::CommandLine;
use ferrolb_speaker::{app, control_plane};

/// musl's own allocator is too slow.
#[cfg(target_env = "musl")]
#[global_allocator]
static HEAP: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

/// Runs the init container, in which a new pod waits for its turn in a rolling upgrade.
#[tokio::main(flavor = "current_thread")]
async fn await_turn() -> anyhow::Result<()> {
    rollout::await_turn(env::args_os().skip(1)).await
}

fn main() -> ExitCode {
    let is_command = |name: &str| env::args_os().nth(1).is_some_and(|word| word == name);
    let result = if is_command(control_plane::COMMAND) {
        control_plane::run(control_plane::Args::parse_from(env::args_os().skip(1)))
    } else if is_command(rollout::COMMAND) {
        await_turn()
    } else if let Some(arguments) = rollout::arguments_to_validate() {
        app::validate(arguments)
    } else {
        app::run_with(CommandLine::parse(env::args_os()).unwrap_or_else(|error| error.exit()))
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let sentence = ferrolb_runtime::error::chain(error.as_ref());
            tracing::error!(event = "fatal_error", error = sentence, "Fatal error; exiting");
            // Logging may be uninitialized or filtered, and the operator must see the error.
            #[allow(clippy::print_stderr)]
            {
                eprintln!("ferrolb-speaker: {sentence}");
            }
            ExitCode::FAILURE
        }
    }
}
