//! `ferrolb-lab guest-exec`: stands in for a process in a guest.
//!
//! It prints the output of both streams and exits with the same status. Any signal that ends it kills the guest's
//! process. The guest's side is a plain shell on a TCP port of the lab's management network.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::lab::eventually;

pub(super) const PORT: u16 = 514;

/// The shell starts to listen just after the boot.
const CONNECT: Duration = Duration::from_secs(30);

/// Options of `ferrolb-lab guest-exec`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The guest's management address.
    address: Ipv4Addr,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// Runs the command and exits with its status.
pub async fn main(args: Args) -> Result<()> {
    let connect = async || Ok(TcpStream::connect((args.address, PORT))?);
    let mut shell = eventually(CONNECT, "the guest's shell listens", connect).await?;
    let command = shlex::try_join(args.command.iter().map(String::as_str))?;
    // A NUL byte precedes the status.
    let script = format!(
        "exec 3<&0; setsid {command} </dev/null 2>&1 3<&- & job=$!; \
         (read -r _ <&3; kill -KILL -$job) >/dev/null 2>&1 & wait $job; printf '\\000%d\\n' $?; exit\n"
    );
    shell.write_all(script.as_bytes())?;
    for line in BufReader::new(shell).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        let Some((rest, status)) = line.split_once('\0') else {
            writeln!(io::stdout(), "{line}")?;
            continue;
        };
        write!(io::stdout(), "{rest}")?;
        io::stdout().flush()?;
        std::process::exit(status.parse().context("invalid exit status")?);
    }
    bail!("the guest closed the connection")
}
