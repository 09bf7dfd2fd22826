//! The subcommands.

mod control_plane;
mod diff;
mod doctor;
mod explain;
mod migrate;
mod moves;
mod router;
mod status;
mod ui;
mod wait;

use anyhow::Result;

use crate::args::{Args, Command};
use crate::client::Client;
use crate::output::print;
use crate::snapshot::Snapshot;
use crate::snapshot::target::Target;

/// Runs the command, and returns whether to exit with 0.
pub(crate) async fn run(args: &Args) -> Result<bool> {
    let connect = async || Client::connect(&args.connection).await;
    let (namespace, format) = (args.connection.namespace.as_deref(), args.output);
    match &args.command {
        Command::Status => {
            let snapshot = Snapshot::read_all(&connect().await?).await?;
            print(&status::Status::of(&snapshot, namespace), format)
        }
        Command::Explain { target } => {
            let client = connect().await?;
            print(
                &explain::run(&client, &Target::parse(target, client.namespace())?).await?,
                format,
            )
        }
        Command::Doctor { connect: dials } => {
            print(&doctor::run(&connect().await?, *dials, namespace).await?, format)
        }
        Command::Diff { filename } => print(&diff::run(&connect().await?, filename).await?, format),
        Command::Drain { node, wait } => print(&moves::drain(&connect().await?, node, *wait).await?, format),
        Command::Undrain { node, wait } => {
            print(&moves::undrain(&connect().await?, node, *wait).await?, format)
        }
        Command::Router(flags) => router::run(&connect().await?, flags, namespace, format).await,
        Command::Migrate(command) => migrate::run(args, command).await,
        Command::ControlPlane(flags) => control_plane::run(flags, &args.connection, format),
        Command::Ui { port } => ui::run(connect().await?, *port, namespace).await,
        Command::Move {
            target,
            node,
            pin,
            wait,
        } => {
            let client = connect().await?;
            let target = Target::parse(target, client.namespace())?;
            print(
                &moves::move_to(&client, &target, node, *pin, *wait).await?,
                format,
            )
        }
    }
}
