//! The pods' servers, the Services' ports, and the load generator.

use std::fs;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::process::{Launch, Process};
use ferrolb_tests::timeouts::REACTION;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::table::Row;

/// nginx over TCP, and the lab's echo server over UDP.
pub(super) const PORT: u16 = 80;
pub(super) const DNS_PORT: u16 = 53;
/// A TCP port that is closed until a row opens it, like a data port of passive FTP.
pub(super) const DATA_PORT: u16 = 20;
pub(super) const SYSLOG_PORT: u16 = 514;

/// How the endpoints of [`DATA_PORT`] end.
pub(super) const CLOSED_ENDPOINT: &str = ":9020";

pub(super) fn ports() -> Value {
    json!([
        {"name": "http", "protocol": "TCP", "port": PORT, "targetPort": target(PORT)},
        {"name": "data", "protocol": "TCP", "port": DATA_PORT, "targetPort": target(DATA_PORT)},
        {"name": "echo", "protocol": "UDP", "port": PORT, "targetPort": 8080},
        {"name": "dns", "protocol": "UDP", "port": DNS_PORT, "targetPort": 8053},
        {"name": "syslog", "protocol": "UDP", "port": SYSLOG_PORT, "targetPort": 8514},
    ])
}

/// nginx's port for a port of the Service.
const fn target(port: u16) -> u16 {
    9000 + port
}

/// Starts nginx in a node's pod, as one process. It answers like the lab's own server.
pub(super) fn nginx(lab: &Lab, row: &Row, node: &str, port: u16) -> Result<Process> {
    let (name, port, backlog) = (format!("nginx-{node}-{port}"), target(port), row.backlog);
    let (path, directory) = (lab.home().path(&format!("{name}.conf")), lab.home().path(&name));
    let directory = directory.display();
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {directory};"));
    let servers = [("0.0.0.0", "$remote_addr"), ("[::]", "[$remote_addr]")].map(|(any, client)| {
        let page =
            json!({"pod": node, "node": node, "client": format!("{client}:0"), "local": format!("{any}:0")});
        format!("server {{ listen {any}:{port} backlog={backlog}; return 200 '{page}\\n'; }}")
    });
    let configuration = format!(
        "daemon off; master_process off; pid {directory}.pid; events {{ worker_connections 8192; }}
        http {{ access_log off; keepalive_requests 1000000; {} {} }}",
        paths.concat(),
        servers.concat()
    );
    fs::write(&path, configuration)?;
    let (netns, _) = lab.node(node)?.app_network(row.pods.app)?;
    Launch::new(name, &netns, lab.artifacts().nginx())
        .args(["-e", "stderr", "-c"])
        .args([path])
        .start(lab.home())
}

pub(super) fn dnsmasq(lab: &Lab, row: &Row, node: &str) -> Result<Process> {
    let (netns, _) = lab.node(node)?.app_network(row.pods.app)?;
    Launch::new(format!("dnsmasq-{node}"), &netns, "dnsmasq")
        .args([
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
            "--port=8053",
        ])
        .args([format!("--txt-record=node,{node}")])
        .start(lab.home())
}

/// HTTP load from the first bystander's address.
pub(super) struct Wrk(Process);

impl Wrk {
    /// A few hundred requests per second on connections that stay open.
    pub(super) fn steady(lab: &Lab, name: &str, vip: IpAddr) -> Result<Self> {
        let script = lab.home().path(&format!("{name}.lua"));
        fs::write(&script, "function delay() return 20 end")?;
        Self::start(lab, name, vip, &["-c4", "-s", &script.to_string_lossy()])
    }

    /// As many new connections as the machine can make.
    pub(super) fn flood(lab: &Lab, name: &str, vip: IpAddr) -> Result<Self> {
        Self::start(lab, name, vip, &["-c200", "-H", "Connection: close"])
    }

    fn start(lab: &Lab, name: &str, vip: IpAddr, options: &[&str]) -> Result<Self> {
        Launch::new(format!("wrk-{name}"), lab.remote_host()?.netns(), "wrk")
            .args(["-t1", "-d5m", "--timeout=40s", &format!("http://{vip}/")])
            .args(options)
            .start(lab.home())
            .map(Self)
    }

    /// Stops the load, and returns wrk's line about errors, if there were any.
    pub(super) async fn finish(self) -> Result<Option<String>> {
        self.0.signal(Signal::SIGINT)?;
        self.0.wait(REACTION).await?;
        let report = self.0.read_log()?;
        let line = |text| report.lines().map(str::trim).find(|line| line.contains(text));
        let requests = line(" requests in ").with_context(|| format!("wrk printed {report}"))?;
        ensure!(!requests.starts_with("0 "), "wrk was never served");
        Ok(line("Socket errors").or(line("Non-2xx")).map(str::to_owned))
    }
}
