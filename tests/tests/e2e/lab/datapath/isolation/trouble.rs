//! Causes each kind of trouble, and proves that it happened.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::datapath::Step;
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::traffic::{Log, Traffic};
use ferrolb_tests::lab::{clock, eventually, throughout};
use ferrolb_tests::survival::{Protocol, Session};
use ferrolb_tests::timeouts::{REACTION, SETTLING};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::SndBufForce;
use serde_json::json;
use socket2::{Domain, Socket, Type};
use tokio::time::{sleep, timeout};

use super::bystanders::Bystanders;
use super::flows::wait_caught_up;
use super::programs::{self, DATA_PORT, PORT, SYSLOG_PORT, Wrk};
use super::swarm::{Fates, Swarm};
use super::table::{EVERYWHERE, OBSTACLE};
use super::trial::{Trial, Twins, reason};
use crate::lab::datapath::networks::table::REMOVE_FORWARD_POLICY;

/// How long the proxies may take to detect a real obstacle. Trouble that must not be taken for one lasts as long.
pub(super) const DETECTION: Duration = Duration::from_secs(15);

/// The nftables transactions that unanswered flows may add on a node in 10 s: five for each IP family.
const MAX_TRANSACTIONS: u32 = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trouble {
    /// Clients get no SYN-ACK, and repeat their SYNs.
    Vanishing { addresses: usize },
    /// Clients lose half of their packets.
    Lossy { addresses: usize },
    /// Clients try the data port, which then opens.
    ClosedPort { addresses: usize },
    /// Clients meet a NetworkPolicy.
    Denied { addresses: usize },
    /// The pod on n2 is stopped for 3 s.
    Stall,
    /// wrk opens connections faster than its pod accepts them.
    Overload,
    /// The pod on n1 drops SYNs at random, as a nearly full accept queue does.
    DroppedSyns,
    /// A flood fills the queue of n3's link.
    Queue,
    /// n3's link loses frames.
    Loss,
    /// n3's switch port has a source filter, so a third Service, which has a pod there, must fall back.
    Blocked,
    /// This IPv4 set or map is full on every node before the bystanders start.
    FullSet(&'static str),
    /// The steered Service takes the name and the addresses of one that was deleted while it was lowered.
    Replaced,
    /// Hundreds of clients send datagrams that get no reply, and another tries the data port.
    Unanswered,
    /// Clients send datagrams that get no reply to a masqueraded Service.
    OneWay,
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// HTTP requests for 8 s.
fn requests(addresses: usize, port: u16) -> Swarm {
    Swarm {
        addresses,
        flows: addresses.max(100),
        period: seconds(8),
        patience: seconds(2),
        port,
        datagrams: None,
    }
}

/// One flow of syslog messages from each address.
fn syslog(addresses: usize, datagrams: usize) -> Swarm {
    Swarm {
        addresses,
        flows: addresses,
        period: seconds(1),
        patience: seconds(50),
        port: SYSLOG_PORT,
        datagrams: Some(datagrams),
    }
}

impl Trial<'_> {
    /// The part of the trouble that precedes the bystanders.
    pub(super) async fn prepare(&self) -> Result<()> {
        if matches!(self.row.trouble, Trouble::Replaced | Trouble::OneWay) {
            self.change(OBSTACLE).await?;
            // The condition changes with the first node and IP family, and one client may be masqueraded earlier.
            eventually(SETTLING, "all nodes masquerade both IP families", async || {
                self.wait_step(Step::Masquerade).await?;
                let mut samples = self.samples("ferrolb_proxy_services{").await?;
                samples.retain(|sample| sample.contains("masquerade"));
                ensure!(samples.len() == 2 * self.lab.nodes().len(), "{samples:?}");
                Ok(())
            })
            .await?;
        }
        match self.row.trouble {
            Trouble::FullSet(set) => self.fill(set),
            Trouble::Queue | Trouble::Loss | Trouble::Blocked => wait_caught_up(self.lab).await,
            Trouble::Replaced => {
                self.lab.kubectl(["delete", "service", &self.names[1]])?;
                self.change(&[REMOVE_FORWARD_POLICY]).await?;
                let vips = self.create(1).await?;
                ensure!(vips == self.vips[1], "the new Service got {vips:?}");
                // The condition can precede the rules. Either step counts, so that an inherited verdict shows.
                eventually(REACTION, "all nodes steer the new Service", async || {
                    ensure!(reason(self.lab, &self.names[1]).await? != "NoEndpoints");
                    let mut samples = self.samples("ferrolb_proxy_services{").await?;
                    samples.retain(|sample| sample.contains("direct") || sample.contains("masquerade"));
                    ensure!(samples.len() == 2 * self.lab.nodes().len(), "{samples:?}");
                    Ok(())
                })
                .await
            }
            _ => Ok(()),
        }
    }

    /// Returns the evidence of the trouble, and adds the problems that only this kind can have.
    pub(super) async fn cause(&self, steered: &Bystanders, problems: &mut Vec<String>) -> Result<String> {
        let lab = self.lab;
        match self.row.trouble {
            Trouble::Vanishing { addresses } => {
                let swarm = Swarm {
                    flows: (3 * addresses).max(12),
                    period: Duration::from_millis(3 * addresses as u64),
                    patience: DETECTION,
                    ..requests(addresses, PORT)
                };
                self.swarm(swarm, |fates| fates.completed + fates.refused == 0)
                    .await
            }
            Trouble::Lossy { addresses } => {
                let swarm = Swarm {
                    patience: seconds(6),
                    ..requests(addresses, PORT)
                };
                self.swarm(swarm, |fates| fates.completed > 0 && fates.failed > 0)
                    .await
            }
            Trouble::ClosedPort { addresses } => {
                let known = self.verdicts()?;
                // A single attempt meets one pod, and the others could then be preferred to it.
                let swarm = Swarm {
                    flows: addresses,
                    ..requests(addresses, DATA_PORT)
                };
                let evidence = self
                    .swarm(swarm, |fates| fates.completed == 0 && fates.refused > 0)
                    .await?;
                // A pod that passes its trial leaves no trace to wait for.
                throughout(seconds(2), "the proxies reach no verdict", async || {
                    let verdicts = self.verdicts()?;
                    ensure!(verdicts == known, "{verdicts:?}");
                    Ok(())
                })
                .await?;
                self.open_data_port(steered, problems).await?;
                Ok(evidence)
            }
            Trouble::Denied { addresses } => self.deny(requests(addresses, PORT)).await,
            Trouble::Stall | Trouble::Overload => self.overflow().await,
            Trouble::DroppedSyns => dropped(&self.pod("n1")?, "inet").await,
            Trouble::Queue => self.flood_link().await,
            Trouble::Loss => dropped(lab.bridge()?, "bridge").await,
            Trouble::Blocked => self.block().await,
            Trouble::FullSet(set) => self.check_full(set, problems).await,
            Trouble::Replaced => {
                sleep(seconds(3)).await;
                Ok("its predecessor was masqueraded".to_owned())
            }
            Trouble::Unanswered => self.count_transactions(problems).await,
            Trouble::OneWay => {
                let [_, sent] = syslog(10, 5)
                    .run(lab, &self.vips)
                    .await?
                    .map(|fates| fates.completed * 5);
                let [twin, steered] = self.arrivals()?;
                ensure!(twin > 0, "no datagram arrived through kube-proxy");
                problems.extend((steered != sent).then(|| format!("{steered} of {sent} datagrams arrived")));
                Ok(format!("of {sent} datagrams, {twin} and {steered} arrived"))
            }
        }
    }

    /// Runs a swarm, whose flows must meet the trouble on both Services.
    async fn swarm(&self, swarm: Swarm, is_troubled: impl Fn(&Fates) -> bool) -> Result<String> {
        let fates = swarm.run(self.lab, &self.vips).await?;
        ensure!(
            fates.iter().all(is_troubled),
            "the clients met no trouble: {fates:?}"
        );
        Ok(describe(&fates))
    }

    /// Under policy Cluster, the NetworkPolicy admits whatever a node masquerades.
    async fn deny(&self, swarm: Swarm) -> Result<String> {
        let fates @ [twin, steered] = swarm.run(self.lab, &self.vips).await?;
        let is_denied = match self.row.policy {
            "Local" => twin.completed + steered.completed == 0,
            _ => twin.completed > 0,
        };
        let nodes = self.lab.nodes().iter();
        let drops = nodes.map(|node| Ok(counters(&node.netns()?, "inet")?.iter().sum::<usize>()));
        let drops = drops.sum::<Result<usize>>()?;
        ensure!(is_denied && drops > 0, "the policy had no effect: {fates:?}");
        Ok(describe(&fates))
    }

    /// kube-proxy keeps affinity for each port separately, so this has no counterpart on the twin.
    async fn open_data_port(&self, steered: &Bystanders, problems: &mut Vec<String>) -> Result<()> {
        let mut servers = Vec::new();
        for node in self.row.pods.nodes {
            servers.push(programs::nginx(self.lab, self.row, node, DATA_PORT)?);
        }
        for node in self.row.pods.nodes {
            eventually(REACTION, "nginx listens on the data port", async || {
                let sockets = self.pod(node)?.exec("ss", &["-Hltn"])?;
                ensure!(sockets.matches(programs::CLOSED_ENDPOINT).count() == 2);
                Ok(())
            })
            .await?;
        }
        let (log, mut clients) = (Log::default(), Vec::new());
        for (source, own) in steered.nodes() {
            let vip = self.vips[1][usize::from(source.is_ipv6())];
            let request = async move || {
                Session::connect_from(source, (vip, DATA_PORT).into(), Protocol::Tcp)
                    .await?
                    .exchange(1)
                    .await
            };
            let turn = async move || {
                let answer = timeout(REACTION, request()).await;
                let is_own = matches!(&answer, Ok(Ok(answer)) if answer.node == own && answer.sees_client);
                ((!is_own).then(|| format!("{source} of {own}: {answer:?}")), None)
            };
            clients.push((Duration::ZERO, log.clone(), turn));
        }
        let count = clients.len();
        let _traffic = Traffic::in_turn(self.lab.remote_host()?.netns(), clients);
        let strays = eventually(REACTION * 2, "the data connections have ended", async || {
            let outcomes = Vec::from_iter(
                log.attempts()
                    .iter()
                    .filter_map(|attempt| attempt.outcome.clone()),
            );
            ensure!(outcomes.len() == count);
            Ok(Vec::from_iter(outcomes.into_iter().flatten()))
        })
        .await?;
        let describe = |first| {
            format!(
                "{} of {count} data connections missed their pod, such as {first}",
                strays.len()
            )
        };
        problems.extend(strays.first().map(describe));
        Ok(())
    }

    async fn overflow(&self) -> Result<String> {
        let overflows = || -> Result<usize> {
            let count = |node: &&str| {
                let line = self
                    .pod(node)?
                    .exec("nstat", &["-asz", "TcpExtListenOverflows"])?;
                number_after(&line, "TcpExtListenOverflows")
            };
            self.row.pods.nodes.iter().map(count).sum()
        };
        let before = overflows()?;
        if self.row.trouble == Trouble::Stall {
            self.servers[1].freeze()?;
            // The bystanders alone may be too few to fill the queue.
            let burst = Swarm {
                period: seconds(1),
                ..requests(100, PORT)
            };
            let (fates, ()) = tokio::join!(burst.run(self.lab, &self.vips), async {
                sleep(seconds(3)).await;
                self.servers[1].thaw().expect("nginx runs");
            });
            fates?;
        } else {
            let flood = |side: usize| {
                Wrk::flood(
                    self.lab,
                    &format!("{}-flood", self.names[side]),
                    self.vips[side][0],
                )
            };
            let floods = [flood(0)?, flood(1)?];
            sleep(seconds(8)).await;
            for flood in floods {
                flood.finish().await?;
            }
        }
        let count = overflows()? - before;
        ensure!(count > 0, "no accept queue overflowed");
        Ok(format!("{count} overflows"))
    }

    /// Sends n3 a quarter more than its link carries.
    async fn flood_link(&self) -> Result<String> {
        let (host, n3) = (self.lab.client_host()?, self.lab.node("n3")?.lan().ipv4());
        let socket = host
            .netns()
            .run(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?))?;
        // Queued datagrams count against the sender's buffer.
        setsockopt(&socket, SndBufForce, &(8 << 20))?;
        socket.set_nonblocking(true)?;
        let (started, mut sent) = (clock::now(), 0);
        while started.elapsed() < DETECTION + seconds(2) {
            sleep(Duration::from_millis(10)).await;
            let due = started.elapsed().as_millis() / 2;
            for _ in sent..due {
                socket.send_to(&[0; 1208], (n3, 9))?;
            }
            sent = due;
        }
        let statistics = self
            .lab
            .bridge()?
            .exec("tc", &["-s", "-j", "qdisc", "show", "dev", "n3"])?;
        let statistics: serde_json::Value = serde_json::from_str(&statistics)?;
        let milliseconds = statistics[0]["backlog"].as_u64().context("no backlog")? / 500;
        ensure!(milliseconds > 700, "the queue is only {milliseconds} ms long");
        Ok(format!("a queue of {milliseconds} ms"))
    }

    async fn block(&self) -> Result<String> {
        let onset = clock::now();
        let spec = json!({"selector": {"app": EVERYWHERE.app}});
        self.lab.create_load_balancer("third", spec).await?;
        self.wait_served(&self.wait_announced("third").await?, false)
            .await?;
        eventually(DETECTION, "the third Service falls back", async || {
            let reason = reason(self.lab, "third").await?;
            ensure!(reason == "SourceFilter", "the reason is {reason}");
            Ok(())
        })
        .await?;
        let took = onset.elapsed();
        sleep((DETECTION + seconds(4)).saturating_sub(took)).await;
        Ok(format!("a Service on n3 fell back after {took:.1?}"))
    }

    /// Replaces a set's elements with as many as it holds.
    fn fill(&self, set: &str) -> Result<()> {
        let (path, kind) = (self.lab.home().path("elements.nft"), kind(set));
        let declaration = self
            .lab
            .node("n1")?
            .exec("nft", &["-t", "list", kind, "ip", "ferrolb", set])?;
        let elements =
            Vec::from_iter((0..number_after(&declaration, "size")?).map(|number| element(set, number)));
        let commands = format!(
            "flush {kind} ip ferrolb {set}\nadd element ip ferrolb {set} {{ {} }}\n",
            elements.join(",\n")
        );
        std::fs::write(&path, commands)?;
        let mut nodes = self.lab.nodes().iter();
        nodes.try_for_each(|node| node.exec("nft", &["-f", &path.to_string_lossy()]).map(drop))
    }

    async fn check_full(&self, set: &str, problems: &mut Vec<String>) -> Result<String> {
        let labels = ["family=\"ipv4\"".to_owned(), format!("set=\"{set}\"")];
        let shown = eventually(DETECTION, "a metric shows the full set", async || {
            let samples = self.samples("ferrolb_proxy_set_full{").await?;
            let fits =
                |sample: &String| sample.ends_with(" 1") && labels.iter().all(|label| sample.contains(label));
            ensure!(samples.iter().any(fits), "the samples are {samples:?}");
            Ok(())
        });
        let (shown, ()) = tokio::join!(shown, sleep(seconds(3)));
        problems.extend(shown.err().map(|error| format!("{error:#}")));
        let command = format!("add element ip ferrolb {set} {{ {} }}", element(set, 1 << 20));
        for node in self.lab.nodes() {
            let error = node.exec("nft", &[&command]).err().context("the set has room")?;
            // The kernel reports a full set as ENFILE.
            ensure!(error.to_string().contains("Too many open files"), error);
            // nft reads all elements for most commands, which would take many seconds.
            node.exec("nft", &[&format!("flush {} ip ferrolb {set}", kind(set))])?;
        }
        Ok("no node's set takes another element".to_owned())
    }

    /// Compares each node's nftables transactions with those in a quiet period, which renew the rules' leases.
    async fn count_transactions(&self, problems: &mut Vec<String>) -> Result<String> {
        let generations =
            || Result::<Vec<_>>::from_iter(self.lab.nodes().iter().map(|node| generation(&node.netns()?)));
        let first = generations()?;
        sleep(seconds(10)).await;
        let (second, started) = (generations()?, clock::now());
        let dead = Swarm {
            period: seconds(20),
            ..requests(1, DATA_PORT)
        };
        let refusals = self.swarm(dead, |fates| fates.refused > 0);
        tokio::try_join!(syslog(300, 19).run(self.lab, &self.vips), refusals)?;
        let (third, took) = (generations()?, started.elapsed().as_secs_f64());
        ensure!(
            self.arrivals()?.iter().all(|count| *count > 0),
            "no datagram arrived"
        );
        let quiet = Vec::from_iter((0..first.len()).map(|node| second[node] - first[node]));
        let busy = Vec::from_iter(
            (0..first.len()).map(|node| (f64::from(third[node] - second[node]) * 10.0 / took) as u32),
        );
        let evidence = format!("transactions per node in 10 s: {quiet:?} before, {busy:?} meanwhile");
        if quiet
            .iter()
            .zip(&busy)
            .any(|(quiet, busy)| *busy > quiet + MAX_TRANSACTIONS)
        {
            problems.push(format!("too many {evidence}"));
        }
        Ok(evidence)
    }

    /// The syslog messages that the pods have received.
    fn arrivals(&self) -> Result<Twins<usize>> {
        self.row
            .pods
            .nodes
            .iter()
            .try_fold([0, 0], |[twin, steered], node| {
                let counts = counters(&self.pod(node)?, "inet")?;
                Ok([twin + counts[0], steered + counts[1]])
            })
    }

    fn pod(&self, node: &str) -> Result<Netns> {
        Ok(self.lab.node(node)?.app_network(self.row.pods.app)?.0)
    }
}

fn describe([twin, steered]: &Twins<Fates>) -> String {
    let flows = twin.completed + twin.refused + twin.failed;
    format!(
        "of {flows} troubled flows, {} and {} served",
        twin.completed, steered.completed
    )
}

/// Lets the table `trouble` drop packets for a while.
async fn dropped(netns: &Netns, family: &str) -> Result<String> {
    sleep(DETECTION).await;
    let count: usize = counters(netns, family)?.iter().sum();
    ensure!(count > 0, "no packet was dropped");
    Ok(format!("{count} packets dropped"))
}

/// The packet counts of the rules in the table `trouble`.
fn counters(netns: &Netns, family: &str) -> Result<Vec<usize>> {
    let table = netns.exec("nft", &["list", "table", family, "trouble"])?;
    let rules = table.lines().filter(|line| line.contains("counter"));
    rules.map(|rule| number_after(rule, "packets")).collect()
}

fn number_after(text: &str, name: &str) -> Result<usize> {
    let number = text.split_whitespace().skip_while(|word| *word != name).nth(1);
    Ok(number.with_context(|| format!("no {name} in {text}"))?.parse()?)
}

/// nft's keyword for a set.
fn kind(set: &str) -> &'static str {
    match set {
        "connections" | "recent" | "client-nodes" => "map",
        _ => "set",
    }
}

/// A set element that matches no packet of the lab.
fn element(set: &str, number: usize) -> String {
    let source = Ipv4Addr::from(0xf000_0000 + number as u32);
    match set {
        "pins" => format!("{source} . 1 timeout 10m"),
        // These keys start with a hash.
        "connections" | "recent" => format!("{number} . 1 . 1 timeout 10m : 1"),
        "client-nodes" => format!("{number} . 1 timeout 10m : 1"),
        _ => format!("{source} . 1 . 192.0.2.250 . udp . 1 timeout 10m"),
    }
}

/// The ID that each nftables transaction in the namespace increments.
fn generation(netns: &Netns) -> Result<u32> {
    let kind = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_GETGEN) as u16;
    let flags = libc::NLM_F_REQUEST as u16;
    let request = [
        &20_u32.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 12],
    ]
    .concat();
    netns.run(|| {
        let protocol = libc::NETLINK_NETFILTER.into();
        let (mut socket, mut reply) = (
            Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM, Some(protocol))?,
            [0; 256],
        );
        socket.write_all(&request)?;
        // The ID is the first attribute, and an error would have another type.
        ensure!(socket.read(&mut reply)? >= 28 && reply[4..6] == (kind - 1).to_ne_bytes());
        Ok(u32::from_be_bytes(reply[24..28].try_into()?))
    })
}
