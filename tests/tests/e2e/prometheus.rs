//! Runs Debian's Prometheus in a namespace of a lab. That build has no Kubernetes service discovery, so targets are in files.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use ferrolb_tests::lab::artifacts::Artifacts;
use ferrolb_tests::lab::home::Home;
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::process::{Launch, Process};
use serde_json::{Value, json};

const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9090);

/// Dropping it stops the server.
pub(crate) struct Server {
    home: Home,
    netns: Netns,
    process: Process,
}

impl Server {
    /// Takes a PrometheusRule's spec, and scrape configs without targets.
    pub(crate) fn start(home: &Home, netns: &Netns, rules: &Value, mut jobs: Vec<Value>) -> Result<Self> {
        for job in &mut jobs {
            let file = targets_file(job["job_name"].as_str().context("no job name")?);
            job["file_sd_configs"] = json!([{"files": [file], "refresh_interval": "1s"}]);
        }
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": jobs,
        });
        fs::write(home.path("rules.yaml"), rules.to_string())?;
        fs::write(home.path("prometheus.yaml"), config.to_string())?;
        let program = Artifacts::from_env()?.prometheus().join("prometheus");
        let launch = Launch::new("prometheus", netns, program).args([
            format!("--config.file={}", home.path("prometheus.yaml").display()),
            format!("--storage.tsdb.path={}", home.path("prometheus").display()),
            format!("--web.listen-address={ADDRESS}"),
        ]);
        Ok(Self {
            home: home.clone(),
            netns: netns.clone(),
            process: launch.start(home)?,
        })
    }

    pub(crate) fn set_targets(&self, job: &str, targets: &Value) -> Result<()> {
        let draft = self.home.path("targets.new");
        fs::write(&draft, targets.to_string())?;
        Ok(fs::rename(draft, self.home.path(&targets_file(job)))?)
    }

    /// The samples of an instant query.
    pub(crate) fn query(&self, query: &str) -> Result<Vec<Value>> {
        self.process.check_running()?;
        let (url, query) = (format!("http://{ADDRESS}/api/v1/query"), format!("query={query}"));
        let arguments = ["-sS", "--noproxy", "*", "-m20", "--data-urlencode", &query, &url];
        let text = self.netns.exec("curl", &arguments)?;
        let answer: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
        let samples = answer["data"]["result"].as_array().cloned();
        samples.with_context(|| format!("{query}: {text}"))
    }
}

fn targets_file(job: &str) -> String {
    format!("targets-{job}.json")
}
