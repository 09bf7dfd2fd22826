//! The datapath on Debian's kernel.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::guest::Arch;
use ferrolb_tests::lab::kube_proxy::ProxyMode;
use ferrolb_tests::lab::process::Launch;
use ferrolb_tests::lab::{Lab, eventually};

use super::{NODES, STARTUP, enter_at, semantics, start, start_proxies, wait_direct, wait_kube_proxy};

/// Traffic enters at the guest, which also has a pod.
#[tokio::test(flavor = "multi_thread")]
async fn semantics_hold_beside_ipvs() -> Result<()> {
    let ipvs = ProxyMode::Ipvs {
        scheduler: "rr",
        strict_arp: true,
    };
    let lab = start(Lab::builder().guest(Arch::HOST, ipvs)).await?;
    eventually(STARTUP, "IPVS serves the Service", || wait_kube_proxy(&lab)).await?;
    semantics::check_all(lab).await
}

/// Talos builds its kernel without these modules.
#[tokio::test(flavor = "multi_thread")]
async fn a_kernel_without_nft_dup_steers_as_owner_and_as_a_pods_node() -> Result<()> {
    const MISSING: [&str; 2] = ["nft_dup_ipv4", "nft_dup_ipv6"];
    let lab = start(Lab::builder().guest(Arch::HOST, ProxyMode::Nftables)).await?;
    let guest = lab.node("n1")?;
    for module in MISSING {
        // The guest keeps changes to its files in memory.
        guest.exec("sh", &["-ec", &format!("rm \"$(modinfo --filename {module})\"")])?;
    }
    eventually(STARTUP, "kube-proxy serves the Service", || wait_kube_proxy(&lab)).await?;
    start_proxies(&lab).await?;
    enter_at(&lab, "n2")?;
    wait_direct(&lab, 80, &NODES).await?;

    let modules = guest.exec("cat", &["/proc/modules"])?;
    let loaded: Vec<_> = modules
        .lines()
        .filter_map(|line| line.split(' ').next())
        .collect();
    ensure!(
        loaded.contains(&"xt_TEE") && !MISSING.iter().any(|module| loaded.contains(module)),
        "the loaded modules are {loaded:?}"
    );
    Ok(())
}

/// `fq` takes a forwarded packet's receive timestamp for its departure time. One socket turns timestamps on for the host.
#[tokio::test(flavor = "multi_thread")]
async fn kube_proxy_serves_while_fq_drops_forwarded_packets() -> Result<()> {
    const TIMESTAMPS: &str =
        "socket(S, AF_INET, SOCK_DGRAM, 0); setsockopt(S, SOL_SOCKET, Socket::SO_TIMESTAMP, 1) or die; sleep";
    let lab = start(Lab::builder().guest(Arch::HOST, ProxyMode::Nftables)).await?;
    let guest = lab.node("n1")?;
    let set_qdisc = |name| guest.exec("tc", &["qdisc", "replace", "dev", "eth0", "root", name]);
    eventually(STARTUP, "kube-proxy serves the Service", || wait_kube_proxy(&lab)).await?;
    set_qdisc("fq")?;
    start_proxies(&lab).await?;

    let perl = Launch::new("timestamps", &guest.netns()?, "perl");
    let _socket = perl.args(["-MSocket", "-e", TIMESTAMPS]).start(lab.home())?;
    let served = wait_kube_proxy(&lab).await;
    println!("{}", guest.exec("tc", &["-s", "qdisc", "show", "dev", "eth0"])?);
    served?;
    enter_at(&lab, "n2")?;
    for node in ["n2", "n3"] {
        lab.stop_app("web", node).await?;
    }
    wait_kube_proxy(&lab).await?;

    set_qdisc("fq_codel")?;
    wait_direct(&lab, 80, &["n1"]).await
}
