//! `kubectl ferrolb`: inspects and operates FerroLB through the API server.
//!
//! A command reads a [`snapshot`] of the cluster and computes its report as a pure function of it. The rules are the
//! product's own: [`forecast`] runs the controller's allocator, [`placement`] the speakers' eligibility rules, and
//! [`routing`] their BGP planner.

#![forbid(unsafe_code)]

mod args;
mod client;
mod commands;
mod completion;
mod finding;
mod forecast;
mod headroom;
mod manifests;
mod output;
mod placement;
mod problems;
mod release;
mod routing;
mod snapshot;

use std::process::ExitCode;
use std::{panic, thread};

use clap::Parser;

use crate::commands::Args;

/// The stack size of the thread that runs the command, equal to the default on Linux and macOS. The main thread has
/// only 1 MiB on Windows, and the YAML parser is recursive.
const STACK_SIZE: usize = 8 << 20;

/// musl's own allocator is too slow.
#[cfg(target_env = "musl")]
#[global_allocator]
static HEAP: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    match thread::Builder::new().stack_size(STACK_SIZE).spawn(run) {
        Ok(thread) => thread.join().unwrap_or_else(|cause| panic::resume_unwind(cause)),
        Err(_) => run(),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn run() -> ExitCode {
    if let Some(words) = completion::requested(std::env::args_os()) {
        completion::print(&words).await;
        return ExitCode::SUCCESS;
    }
    match commands::run(&Args::parse()).await {
        Ok(true) => ExitCode::SUCCESS,
        // The command has run, and found a problem or a difference.
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            output::print_error(&error);
            ExitCode::from(2)
        }
    }
}
