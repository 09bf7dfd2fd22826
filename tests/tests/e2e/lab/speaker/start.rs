//! Speaker startup: coexistence with other programs, and errors for missing prerequisites.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::artifacts::Artifacts;
use ferrolb_tests::lab::process::{Launch, Process};
use ferrolb_tests::lab::product::{GOSSIP_PORT, NAMESPACE};
use ferrolb_tests::lab::{Lab, eventually, http};
use ferrolb_tests::timeouts::REACTION;
use socket2::{Domain, Socket, Type};

use crate::exit;

/// The ports of MetalLB and other memberlist users: gossip over TCP and UDP, and metrics.
const MEMBERLIST_PORT: u16 = 7946;
const METALLB_METRICS_PORT: u16 = 7472;

/// FerroLB's ports other than gossip.
const ADMIN_PORT: u16 = 7981;
const CONTROLLER_ADMIN_PORT: u16 = 7980;

/// Timeout for a speaker to report a startup error and exit.
const END: Duration = Duration::from_secs(10);

/// A startup that must fail, and its expected error.
struct StartupFailure {
    /// The name of the case, and the flags that cause the failure.
    name: &'static str,
    flags: Vec<(&'static str, String)>,
    /// An optional wrapper command for the speaker.
    wrapper: Vec<&'static str>,
    words: Vec<String>,
}

impl StartupFailure {
    fn of_flag(flag: &'static str, value: impl Into<String>, words: &[&str]) -> Self {
        Self {
            name: flag,
            flags: vec![(flag, value.into())],
            wrapper: Vec::new(),
            words: words.iter().map(|word| (*word).to_owned()).collect(),
        }
    }

    /// Takes a capability from the speaker before it starts.
    fn of_capability(without: &'static str, bounding: &'static str) -> Self {
        Self {
            name: without,
            flags: Vec::new(),
            wrapper: vec!["setpriv", "--bounding-set", bounding, "--"],
            words: vec![without.to_owned(), "capabilit".to_owned()],
        }
    }

    /// Checks that the speaker exits with the expected error.
    async fn check(&self, lab: &Lab) -> Result<()> {
        let name = format!("refused-{}", self.name.replace(' ', "-").trim_start_matches('-'));
        let speaker = start_beside(lab, "n1", &name, &self.flags, &self.wrapper)?;
        let status = speaker.wait(END).await.with_context(|| self.name)?;
        let reported = speaker.read_log()?;
        ensure!(
            !status.success(),
            "{}: exited with {status}: {reported}",
            self.name
        );
        ensure!(!reported.contains("panicked"), "{}: {reported}", self.name);
        let last = reported.lines().last().unwrap_or_default();
        for word in &self.words {
            ensure!(
                last.contains(word.as_str()),
                "{}: the last line has no {word:?}: {reported}",
                self.name
            );
        }
        Ok(())
    }
}

/// Starts an extra speaker on a node. The flags override the defaults, and a wrapper command may restrict the
/// process.
pub(super) fn start_beside(
    lab: &Lab,
    node: &str,
    name: &str,
    own: &[(&'static str, String)],
    wrapper: &[&str],
) -> Result<Process> {
    let home = lab.home();
    let mut flags = vec![
        ("--node-name", node.to_owned()),
        ("--namespace", NAMESPACE.to_owned()),
        ("--kubeconfig", home.pki("admin.kubeconfig").display().to_string()),
        ("--gossip-key-file", home.path("gossip-key").display().to_string()),
        ("--log-format", "json".to_owned()),
    ];
    flags.retain(|(flag, _)| own.iter().all(|(other, _)| other != flag));
    flags.extend(own.iter().cloned());
    let mut command: Vec<_> = wrapper.iter().map(|word| (*word).to_owned()).collect();
    command.push(lab.artifacts().speaker().display().to_string());
    command.extend(flags.into_iter().map(|(flag, value)| format!("{flag}={value}")));
    let (program, arguments) = command.split_first().context("a command has a program")?;
    Launch::new(name, &lab.node(node)?.netns()?, program)
        .args(arguments)
        .start(home)
}

/// Waits until a speaker is not ready and reports a line with these words.
pub(super) async fn wait_missing(lab: &Lab, node: &str, words: &[&str]) -> Result<()> {
    eventually(REACTION, &format!("{node} misses {words:?}"), async || {
        let page = lab.node(node)?.speaker_admin("/readyz").await?;
        let mut lines = page.body.lines();
        let line = lines.find(|line| words.iter().all(|word| line.contains(word)));
        ensure!(
            page.status == 503 && line.is_some(),
            "unexpected response: {page:?}"
        );
        Ok(())
    })
    .await
}

/// Both programs use their default ports while another load balancer listens on all addresses.
#[tokio::test(flavor = "multi_thread")]
async fn starts_alongside_another_load_balancer() -> Result<()> {
    let lab = Lab::builder()
        .process_nodes(1)
        .keep_nodes_ready()
        .crds()
        .start()
        .await?;
    let netns = lab.node("n1")?.netns()?;
    let _others = netns.run(|| {
        let tcp = |domain, any: IpAddr, port| listen(domain, Type::STREAM, (any, port).into());
        let udp = |domain, any: IpAddr, port| listen(domain, Type::DGRAM, (any, port).into());
        let (v4, v6) = (Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into());
        let mut others = Vec::new();
        for (domain, any) in [(Domain::IPV4, v4), (Domain::IPV6, v6)] {
            others.push(tcp(domain, any, MEMBERLIST_PORT)?);
            others.push(udp(domain, any, MEMBERLIST_PORT)?);
            others.push(tcp(domain, any, METALLB_METRICS_PORT)?);
        }
        Ok(others)
    })?;
    lab.start_speakers(&[]).await?;
    lab.node("n1")?.speaker()?.check_running()?;

    let kubeconfig = lab.home().pki("admin.kubeconfig");
    let controller = Launch::new("controller-beside", &netns, lab.artifacts().controller())
        .args([format!("--kubeconfig={}", kubeconfig.display())])
        .start(lab.home())?;
    let admin = SocketAddr::from((Ipv4Addr::LOCALHOST, CONTROLLER_ADMIN_PORT));
    eventually(REACTION, "the controller is ready", async || {
        controller.check_running()?;
        let answer = http::request(&netns, "GET", admin, "/readyz").await?;
        ensure!(answer.status == 200, "unexpected response: {answer:?}");
        Ok(())
    })
    .await
}

/// Listens on an address of one family, and leaves the other family's alone.
fn listen(domain: Domain, kind: Type, address: SocketAddr) -> Result<Socket> {
    let socket = Socket::new(domain, kind, None)?;
    if domain == Domain::IPV6 {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    if kind == Type::STREAM {
        socket.listen(1)?;
    }
    Ok(socket)
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_errors_name_the_fix() -> Result<()> {
    let lab = Lab::builder().bare_nodes(1).start().await?;
    let taken = lab.node("n1")?.netns()?.run(|| {
        Ok((
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, GOSSIP_PORT))?,
            TcpListener::bind((Ipv4Addr::LOCALHOST, ADMIN_PORT))?,
        ))
    })?;
    let free = || ("--gossip-bind", "[::]:17979".to_owned());
    let refusals = [
        StartupFailure {
            name: "a taken gossip port",
            flags: Vec::new(),
            wrapper: Vec::new(),
            words: vec![GOSSIP_PORT.to_string(), "--gossip-bind".to_owned()],
        },
        StartupFailure {
            name: "a taken admin port",
            flags: vec![free()],
            wrapper: Vec::new(),
            words: vec![ADMIN_PORT.to_string(), "--admin-bind".to_owned()],
        },
    ];
    for refusal in refusals {
        refusal.check(&lab).await?;
    }
    // The metrics listener is optional, so the speaker logs the error and runs without it.
    let admin = SocketAddr::from((Ipv4Addr::LOCALHOST, 17981));
    let flags = [
        free(),
        ("--admin-bind", admin.to_string()),
        ("--metrics-bind", format!("127.0.0.1:{ADMIN_PORT}")),
    ];
    let speaker = start_beside(&lab, "n1", "without-metrics", &flags, &[])?;
    eventually(REACTION, "the speaker serves /livez", async || {
        http::request(&lab.node("n1")?.netns()?, "GET", admin, "/livez").await
    })
    .await?;
    let log = speaker.read_log()?;
    ensure!(log.contains("metrics_bind_failed"), "{log}");
    drop(speaker);
    drop(taken);

    let short = lab.home().path("short-key");
    std::fs::write(&short, "too-short\n")?;
    let short = short.display().to_string();
    let missing = lab.home().path("no-such-file").display().to_string();
    let refusals = [
        StartupFailure::of_flag(
            "--gossip-key-file",
            &short,
            &["--gossip-key-file", &short, "at least 32"],
        ),
        StartupFailure::of_flag("--gossip-key-file", &missing, &["--gossip-key-file", &missing]),
        StartupFailure::of_flag("--kubeconfig", &missing, &["--kubeconfig", &missing]),
        StartupFailure::of_flag("--log-level", "loud", &["--log-level", "loud"]),
        StartupFailure::of_capability("NET_RAW", "-net_raw"),
        StartupFailure::of_capability("SETUID", "-setuid"),
        StartupFailure::of_capability("SETGID", "-setgid"),
    ];
    for refusal in refusals {
        refusal.check(&lab).await?;
    }
    Ok(())
}

#[test]
fn invalid_flag_is_rejected_by_name() -> Result<()> {
    let program = &Artifacts::from_env()?.speaker();
    let needed = ["--node-name=n1", "--gossip-key-file=/nonexistent"];
    let cases: [(&str, &[&str]); 9] = [
        ("--no-such-flag", &["--no-such-flag"]),
        ("--gossip-bind=here", &["--gossip-bind", "here"]),
        (
            "--gossip-advertise=n1.lan",
            &["--gossip-advertise", "n1.lan", "192.0.2.1:7979"],
        ),
        ("--seed=192.0.2.11,n2", &["--seed", "n2"]),
        ("--metrics-bind=7981", &["--metrics-bind", "7981"]),
        (
            "--failover-profile=quick",
            &["--failover-profile", "quick", "relaxed"],
        ),
        ("--burst-rate=0", &["--burst-rate", "0"]),
        ("--refresh-interval=5", &["--refresh-interval", "5", "10"]),
        ("--log-format=xml", &["--log-format", "xml", "json"]),
    ];
    for (flag, words) in cases {
        let text = exit::reported(program, &[&needed[..], &[flag]].concat(), &[], 2)?;
        for word in words {
            ensure!(
                text.contains(word),
                "{flag} is refused without the word {word}: {text}"
            );
        }
    }
    for (given, missing) in [(needed[0], "--gossip-key-file"), (needed[1], "--node-name")] {
        let text = exit::reported(program, &[given], &[], 2)?;
        ensure!(text.contains(missing), "{text}");
    }
    exit::names_version(program, "ferrolb-speaker")
}

#[tokio::test(flavor = "multi_thread")]
async fn speaker_reports_and_waits_for_missing_prerequisites() -> Result<()> {
    let lab = Lab::builder().bare_nodes(1).start().await?;
    lab.launch_speakers(&[])?;
    for kind in ["AddressClaims", "AddressPools"] {
        wait_missing(&lab, "n1", &[&format!("list of {kind}"), "kubectl apply", "crds"]).await?;
    }
    lab.install_crds().await?;
    let node = lab.node("n1")?;
    node.wait_speaker_ready().await?;

    lab.api_server().stop()?;
    node.term_speaker().await?;
    node.start_speaker()?;
    wait_missing(&lab, "n1", &["list of Nodes", "the API server cannot be reached"]).await?;
    lab.api_server().start().await?;
    node.wait_speaker_ready().await
}
