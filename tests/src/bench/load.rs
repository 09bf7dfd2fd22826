//! Measures request rates with wrk and dnsperf, against nginx and dnsmasq.

use std::fs;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use crate::lab::Lab;
use crate::lab::netns::Netns;
use crate::lab::process::{Launch, Process};

pub(super) const NGINX: u16 = 9080;
pub(super) const DNSMASQ: u16 = 9053;

/// Connections or sockets. Chance moves a node's share by 5 points (one standard deviation) in each sample.
const CLIENTS: u32 = 96;

#[derive(Clone, Copy)]
pub(super) enum Load {
    Requests,
    Connections,
    Queries,
}

impl Load {
    /// Each load with its name.
    pub(super) const ALL: [(Self, &str); 3] = [
        (Self::Requests, "keep-alive requests"),
        (Self::Connections, "new connections"),
        (Self::Queries, "DNS queries"),
    ];

    /// Completed exchanges per second, over about 400 ms, and the number of failed ones.
    pub(super) fn run(self, lab: &Lab, vip: IpAddr) -> Result<(f64, u32)> {
        let queries = lab.home().path("queries");
        fs::write(&queries, "bench.test A\n")?;
        // wrk's own limit is in whole seconds.
        let wrk = format!("timeout --preserve-status -s INT 0.36 wrk -t1 -c{CLIENTS} http://{vip}/");
        let (command, label) = match self {
            Self::Requests => (wrk, "Requests/sec:"),
            Self::Connections => (format!("{wrk} -H 'Connection: close'"), "Requests/sec:"),
            Self::Queries => (
                format!(
                    "dnsperf -l0.4 -t1 -c{CLIENTS} -q{CLIENTS} -s {vip} -d '{}'",
                    queries.display()
                ),
                "Queries per second:",
            ),
        };
        let report = lab.remote_host()?.exec("sh", &["-c", &command])?;
        let field = |label| {
            report
                .lines()
                .find_map(|line| line.trim().strip_prefix(label).map(str::trim))
        };
        let rate = field(label)
            .and_then(|rate| rate.parse().ok())
            .filter(|rate| *rate > 0.0);
        ensure!(field("Non-2xx").is_none(), "nginx returned errors: {report}");
        let rate = rate.with_context(|| format!("`{command}` was not served: {report}"))?;
        Ok((rate, failures(&report)))
    }
}

/// Adds up wrk's socket errors, or reads dnsperf's lost queries.
fn failures(report: &str) -> u32 {
    let lines = report
        .lines()
        .filter(|line| line.contains("Socket errors:") || line.contains("Queries lost:"));
    lines
        .flat_map(|line| line.split([' ', ',']))
        .filter_map(|word| word.parse::<u32>().ok())
        .sum()
}

/// Starts nginx and dnsmasq in the network namespace of a pod on this node.
pub(super) fn start_servers(lab: &Lab, node: &str, netns: &Netns) -> Result<[Process; 2]> {
    let name = format!("nginx-{node}");
    let directory = lab.home().path(&name).display().to_string();
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {directory};"));
    let configuration = format!(
        "daemon off; master_process off; pid {directory}.pid; events {{ worker_connections 8192; }}
        http {{ access_log off; keepalive_requests 1000000; {} server {{ listen {NGINX}; return 200 ok; }} }}",
        paths.concat()
    );
    let path = format!("{directory}.conf");
    fs::write(&path, configuration)?;
    let nginx = Launch::new(name, netns, lab.artifacts().nginx()).args(["-e", "stderr", "-c", &path]);
    let dnsmasq = Launch::new(format!("dnsmasq-{node}"), netns, "dnsmasq")
        .args([
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
        ])
        .args(["--host-record=bench.test,192.0.2.1", &format!("--port={DNSMASQ}")]);
    Ok([nginx.start(lab.home())?, dnsmasq.start(lab.home())?])
}

#[cfg(test)]
mod tests {
    use super::failures;

    #[test]
    fn counts_socket_errors_and_lost_queries() {
        assert_eq!(
            failures("  Socket errors: connect 1, read 20, write 0, timeout 3\nRequests/sec: 9"),
            24
        );
        assert_eq!(
            failures("  Queries sent:  900\n  Queries lost:         7 (0.78%)"),
            7
        );
        assert_eq!(failures("  Queries lost:         0 (0.00%)"), 0);
    }
}
