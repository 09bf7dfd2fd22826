//! `ferrolb-speaker`: parses the flags, runs the speaker, turns the outcome into an exit code.

use std::process::ExitCode;

use ferrolb_speaker::app;
use ferrolb_speaker::command_line::CommandLine;

/// musl's own allocator is too slow; see `docs/performance.md`.
#[cfg(target_env = "musl")]
#[global_allocator]
static HEAP: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    let command_line = CommandLine::parse(std::env::args_os()).unwrap_or_else(|error| error.exit());
    match app::run_with(command_line) {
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
