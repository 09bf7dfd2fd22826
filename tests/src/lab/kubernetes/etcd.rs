//! Runs etcd, with backup, restore, and direct writes that the API server would reject or take too long for.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Service;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::lab::home::Home;
use crate::lab::netns::run;
use crate::lab::process::{Launch, Process};
use crate::lab::{Lab, eventually, http};

/// etcd's client address.
pub(crate) const ETCD: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2379);

const TIMEOUT: Duration = Duration::from_secs(30);

/// etcd's default limit.
const MAX_TRANSACTION_OPERATIONS: usize = 128;

/// The lab's etcd process.
#[derive(Debug)]
pub(crate) struct Etcd {
    home: Home,
    launch: Launch,
    process: Mutex<Process>,
}

impl Etcd {
    pub(crate) fn start(home: &Home, launch: Launch) -> Result<Self> {
        let launch = launch.args(["--data-dir".into(), data(home).into_os_string()]);
        Ok(Self {
            home: home.clone(),
            process: Mutex::new(launch.start(home)?),
            launch,
        })
    }

    async fn pause_repeatedly(&self, pause: Duration) -> Result<Infallible> {
        loop {
            self.process.lock().freeze()?;
            sleep(pause).await;
            self.process.lock().thaw()?;
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stops etcd, replaces directory `old` with a copy of `new`, and restarts it.
    fn replace(&self, old: PathBuf, new: PathBuf) -> Result<()> {
        let mut process = self.process.lock();
        process.kill()?;
        run(Command::new("rm").arg("-rf").arg(&old))?;
        run(Command::new("cp").arg("-a").args([new, old]))?;
        *process = self.launch.start(&self.home)?;
        Ok(())
    }
}

/// The data directory.
fn data(home: &Home) -> PathBuf {
    home.path("etcd")
}

fn backup(home: &Home) -> PathBuf {
    home.path("etcd-backup")
}

impl Lab {
    /// Backs up etcd. The API server is briefly unavailable.
    pub async fn back_up(&self) -> Result<()> {
        self.replace_store(backup(&self.home), data(&self.home)).await
    }

    /// Restores the backup. Resource versions move backward and are reused.
    pub async fn restore(&self) -> Result<()> {
        self.replace_store(data(&self.home), backup(&self.home)).await
    }

    /// Runs `work` while etcd gets only 20 ms after each `pause`, so that every API request that needs etcd waits.
    pub async fn with_slow_etcd<T>(
        &self,
        pause: Duration,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let etcd = &self.control_plane.etcd;
        let result = tokio::select! {
            biased;
            Err(error) = etcd.pause_repeatedly(pause) => Err(error),
            result = work => result,
        };
        etcd.process.lock().thaw()?;
        result
    }

    async fn replace_store(&self, old: PathBuf, new: PathBuf) -> Result<()> {
        self.api_server().stop()?;
        self.control_plane.etcd.replace(old, new)?;
        self.api_server().start().await
    }

    /// Writes a Service directly to etcd, bypassing validation and defaulting.
    pub async fn store_service(&self, service: &Service) -> Result<()> {
        let metadata = &service.metadata;
        let namespace = metadata
            .namespace
            .as_deref()
            .context("the Service has no namespace")?;
        let name = metadata.name.as_deref().context("the Service has no name")?;
        let key = format!("services/specs/{namespace}/{name}");
        self.store(&[(key, serde_json::to_value(service)?)]).await
    }

    /// Writes objects directly to etcd, each with its key below `/registry/`. Many share a resource version, so a
    /// watch that resumes meanwhile can miss some.
    pub(crate) async fn store(&self, objects: &[(String, Value)]) -> Result<()> {
        let put = |(key, object): &(String, Value)| {
            json!({"requestPut": {
                "key": ByteString(format!("/registry/{key}").into_bytes()),
                "value": ByteString(object.to_string().into_bytes()),
            }})
        };
        for chunk in objects.chunks(MAX_TRANSACTION_OPERATIONS) {
            let transaction = json!({"success": Vec::from_iter(chunk.iter().map(put))});
            let answer = eventually(TIMEOUT, "etcd answers", async || {
                http::post(&self.control_plane.netns, ETCD, "/v3/kv/txn", &transaction).await
            })
            .await?;
            ensure!(answer.status == 200, "etcd returned {answer:?}");
        }
        Ok(())
    }
}
