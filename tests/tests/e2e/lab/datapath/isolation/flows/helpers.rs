//! Protocols whose data flow uses another port, which only a conntrack helper can relate to the Service.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::lab::process::Launch;
use ferrolb_tests::timeouts::REACTION;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::clients::block_on;
use super::{Run, with_port};
use crate::lab::datapath::isolation::trial::reason;
use crate::lab::datapath::networks::site::NODES;

/// From each VIP.
const DOWNLOADS: usize = 6;

/// Several TFTP blocks, so that the client's acknowledgments must arrive too.
const FILE: &[u8] = &[b'x'; 2000];

#[derive(Clone, Copy)]
pub(in crate::lab::datapath::isolation) enum Helper {
    Tftp,
    Ftp,
}

impl Helper {
    /// The name of the helper and of the URL scheme, the transport protocol, and the port.
    const fn service(self) -> (&'static str, &'static str, u16) {
        match self {
            Self::Tftp => ("tftp", "udp", 69),
            Self::Ftp => ("ftp", "tcp", 21),
        }
    }

    pub(super) async fn download(self, run: &mut Run<'_>) -> Result<String> {
        let (lab, (name, protocol, port)) = (run.lab, self.service());
        let vips = run
            .create_twins(&NODES, with_port(&protocol.to_uppercase(), port, port))
            .await?;
        let rules = format!(
            "table inet {name} {{ ct helper related {{ type \"{name}\" protocol {protocol}; }}
                chain prerouting {{ type filter hook prerouting priority mangle
                    {protocol} dport {port} ct helper set \"related\"; }}; }}"
        );
        let root = lab.home().path("tftp");
        fs::create_dir_all(&root)?;
        fs::write(root.join("file"), FILE)?;
        let (mut processes, mut tasks) = (Vec::new(), JoinSet::new());
        for node in lab.nodes() {
            node.exec("nft", &[&rules])?;
            let (pod, _) = node.app_network(&run.name)?;
            match self {
                Self::Tftp => processes.push(
                    Launch::new(format!("tftp-{}", node.name()), &pod, "dnsmasq")
                        .args([
                            "--no-daemon",
                            "--conf-file=/dev/null",
                            "--port=0",
                            "--enable-tftp",
                        ])
                        .args([format!("--tftp-root={}", root.display())])
                        .start(lab.home())?,
                ),
                Self::Ftp => {
                    let listen =
                        |port: u16| block_on(&pod, async { Ok(TcpListener::bind(("::", port)).await?) });
                    tasks.spawn(serve_ftp(listen(port)?, listen(0)?));
                }
            }
            eventually(REACTION, "the server listens", async || {
                ensure!(pod.exec("ss", &["-Hlntu"])?.contains(&format!(":{port} ")));
                Ok(())
            })
            .await?;
        }
        let twin = self.fetch(run, &vips[0])?;
        ensure!(twin.is_empty(), "downloads through kube-proxy failed: {twin:?}");
        run.report("downloads", &self.fetch(run, &vips[1])?);
        eventually(REACTION, "the Service is left to kube-proxy", async || {
            let reason = reason(lab, &run.name).await?;
            ensure!(reason == "UnsupportedProtocol", "the reason is {reason}");
            Ok(format!("{DOWNLOADS} downloads from each VIP"))
        })
        .await
    }

    /// Downloads the file with curl, and describes the failures.
    fn fetch(self, run: &Run<'_>, vips: &[IpAddr]) -> Result<Vec<String>> {
        let (host, (scheme, _, port)) = (run.lab.remote_host()?, self.service());
        let failures = vips.repeat(DOWNLOADS).into_iter().filter_map(|vip| {
            let url = format!("{scheme}://{}/file", SocketAddr::new(vip, port));
            match host.exec(
                "curl",
                &[
                    "-gsS",
                    "--noproxy",
                    "*",
                    "--max-time",
                    "2",
                    "-o",
                    "/dev/null",
                    "-w",
                    "%{size_download}",
                    &url,
                ],
            ) {
                Ok(size) => (size != FILE.len().to_string()).then(|| format!("{url} has {size} bytes")),
                Err(error) => Some(error.to_string()),
            }
        });
        Ok(failures.collect())
    }
}

/// Serves one client at a time.
async fn serve_ftp(control: TcpListener, data: TcpListener) {
    while let Ok((client, _)) = control.accept().await {
        // The client reports its own failure.
        let _ = answer_ftp(client, &data).await;
    }
}

/// As much of RFC 959 and RFC 2428 as curl needs for a passive download.
async fn answer_ftp(mut client: TcpStream, data: &TcpListener) -> Result<()> {
    let (commands, mut replies) = client.split();
    let mut commands = BufReader::new(commands).lines();
    let passive = format!(
        "229 Entering Extended Passive Mode (|||{}|)\r\n",
        data.local_addr()?.port()
    );
    replies.write_all(b"220 Ready\r\n").await?;
    while let Some(command) = commands.next_line().await? {
        let reply = match command.split(' ').next() {
            Some("USER") => "230 Logged in\r\n",
            Some("TYPE") => "200 OK\r\n",
            Some("EPSV") => &passive,
            Some("RETR") => {
                replies.write_all(b"150 Sending\r\n").await?;
                data.accept().await?.0.write_all(FILE).await?;
                "226 Sent\r\n"
            }
            _ => "502 Not implemented\r\n",
        };
        replies.write_all(reply.as_bytes()).await?;
    }
    Ok(())
}
