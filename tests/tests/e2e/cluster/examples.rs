//! Applies every file in `examples/`, changing only the LAN's prefix, and uses it as its README says.

use std::fs;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::bgp::Software;
use ferrolb_tests::chart;
use ferrolb_tests::lab::host::{Host, Served};
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::json;

use super::fixtures::install;
use crate::shell;

mod bgp;
mod fixtures;

/// The files that this test checks.
const EXAMPLES: [&str; 7] = [
    "bgp",
    "dns",
    "dual-stack",
    "external-backend",
    "ingress",
    "teams",
    "two-networks",
];

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn examples_work_with_and_without_the_datapath() -> Result<()> {
        let files = fs::read_dir(chart::source().join("examples"))?.count();
        ensure!(files == EXAMPLES.len() + 1, "examples/ has a file without a test");
        let manifests = EXAMPLES.iter().map(|name| read(&format!("{name}.yaml")));
        let manifests = manifests.collect::<Result<Vec<_>>>()?.join("---\n");

        let lab = Lab::builder().pod_nodes(2).start().await?;
        fixtures::load_images(&lab)?;
        fixtures::add_second_network(&lab)?;
        let _nas = fixtures::start_nas(&lab)?;
        install(&lab, &[])?;
        lab.apply(&manifests)?;
        let kubectl = format!(
            "kubectl() {{ {} kubectl \"$@\"; }}",
            lab.artifacts().kc().display()
        );
        let kubeconfig = format!("export KUBECONFIG={}", lab.kubeconfig().display());
        shell::run(
            &[
                &enter_home(&lab),
                &kubectl,
                &kubeconfig,
                &readme_commands("openssl")?,
            ],
            "",
        )?;
        lab.kubectl([
            "wait",
            "deployments",
            "-A",
            "--all",
            "--for=condition=Available",
            "--timeout=2m",
        ])?;
        all_are_served(&lab).await?;
        teams_cannot_use_other_pools(&lab).await?;
        // The lab's router runs no BGP here.
        wait_reason(&lab, ["example-bgp", "web"], "Announced", "NoBGPSession").await?;

        bgp::is_routed(&lab, Software::Frr).await?;

        let upgrade = [
            "upgrade",
            chart::RELEASE,
            "charts/ferrolb",
            "-n",
            chart::NAMESPACE,
            "--wait",
        ];
        lab.helm(upgrade.iter().chain(&["--set=datapath.enabled=true"]))?;
        for (namespace, service, reason) in [
            ("example-ingress", "traefik", "Direct"),
            ("example-dns", "dns-udp", "Direct"),
            ("example-dual-stack", "web", "Direct"),
            ("example-external", "nas", "ExternalEndpoint"),
            ("example-networks", "web-iot", "Direct"),
        ] {
            wait_reason(&lab, [namespace, service], "Datapath", reason).await?;
        }
        all_are_served(&lab).await?;
        bgp::add_password(&lab)?;
        bgp::is_routed(&lab, Software::Bird).await?;
        second_network_fails_over(&lab).await
    }
}

/// Reads a file of `examples/`, with the lab's addresses.
fn read(name: &str) -> Result<String> {
    let text = fs::read_to_string(chart::source().join("examples").join(name))?;
    Ok(text.replace("192.168.1.", "192.0.2."))
}

/// The README's code block that starts with this program.
fn readme_commands(program: &str) -> Result<String> {
    let readme = read("README.md")?;
    let mut blocks = readme.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let block = blocks.find(|block| block.starts_with(program));
    Ok(block
        .with_context(|| format!("the README runs no {program}"))?
        .to_owned())
}

/// A shell command that changes to the directory of the certificate.
fn enter_home(lab: &Lab) -> String {
    format!("cd {}", lab.home().id().directory().display())
}

async fn all_are_served(lab: &Lab) -> Result<()> {
    let client = lab.client_host()?;
    for (address, pod) in [
        ("192.0.2.243", "web-"),
        ("2001:db8::243", "web-"),
        ("192.0.2.244", "nas"),
        ("192.0.2.245", "web-"),
        ("192.0.2.246", "web-"),
        ("192.0.2.250", "web-"),
    ] {
        wait_served(&client, address, pod).await?;
        lab.oracle()?.expect(address.parse()?);
    }
    wait_served(&lab.remote_host()?, "192.168.20.245", "web-").await?;
    for (namespace, address) in [
        ("example-team-a", "192.0.2.246"),
        ("example-team-b", "192.0.2.250"),
    ] {
        let assigned = external_ip(lab, namespace, "service/web")?;
        ensure!(assigned == address, "{namespace} has {assigned}");
    }
    eventually(SETTLING, "CoreDNS answers", async || dns_answers(&client)).await?;
    eventually(SETTLING, "Traefik routes", async || ingress_routes(lab)).await
}

async fn wait_served(client: &Host, address: &str, pod: &str) -> Result<()> {
    eventually(SETTLING, &format!("{pod} serves {address}"), async || {
        let served = client.http_get(address.parse()?, 80).await?;
        ensure!(served.pod.starts_with(pod), "{served:?}");
        Ok(())
    })
    .await
}

fn external_ip(lab: &Lab, namespace: &str, object: &str) -> Result<String> {
    lab.kubectl([
        "get",
        "-n",
        namespace,
        object,
        "-o=jsonpath={.status.loadBalancer.ingress[*].ip}",
    ])
}

fn dns_answers(client: &Host) -> Result<()> {
    for transport in ["+notcp", "+tcp"] {
        let answer = client.exec(
            "dig",
            &["@192.0.2.242", "shop.home.arpa", "+short", "+tries=1", transport],
        )?;
        ensure!(answer == "192.0.2.241\n", "{transport}: {answer}");
    }
    Ok(())
}

fn ingress_routes(lab: &Lab) -> Result<()> {
    let client = lab.client_host()?;
    let run = |command: &str| {
        let script = format!("{}\nexport no_proxy='*'\n{command}", enter_home(lab));
        client.exec("timeout", &["20", "sh", "-ec", &script])
    };
    let pages = run(&readme_commands("curl")?)?;
    let pages = serde_json::Deserializer::from_str(&pages)
        .into_iter::<Served>()
        .map(|page| Ok(page?.pod));
    let pods = pages.collect::<Result<Vec<_>>>()?;
    let apps: Vec<_> = pods.iter().filter_map(|pod| pod.split('-').next()).collect();
    ensure!(apps == ["shop", "orders", "blog"], "{pods:?}");
    let redirect = run("curl -o /dev/null -w '%{redirect_url}' -H 'Host: blog.home.arpa' 192.0.2.241/a")?;
    ensure!(redirect == "https://blog.home.arpa/a", "{redirect}");
    let published = external_ip(lab, "example-ingress", "ingress/sites")?;
    ensure!(
        published == "192.0.2.241",
        "the Ingress has the address {published:?}"
    );
    Ok(())
}

async fn wait_reason(
    lab: &Lab,
    [namespace, service]: [&str; 2],
    condition: &str,
    reason: &str,
) -> Result<()> {
    let path = format!(r#"-o=jsonpath={{.status.conditions[?(@.type=="ferrolb.io/{condition}")].reason}}"#);
    eventually(
        SETTLING,
        &format!("{namespace}/{service} reports {reason}"),
        async || {
            let found = lab.kubectl(["get", "service", "-n", namespace, service, &path])?;
            ensure!(found == reason, "the reason is {found:?}");
            Ok(())
        },
    )
    .await
}

async fn teams_cannot_use_other_pools(lab: &Lab) -> Result<()> {
    for (name, key, value) in [
        ("by-pool", "ferrolb.io/address-pool", "example-team-b"),
        ("by-address", "ferrolb.io/load-balancer-ips", "192.0.2.253"),
    ] {
        let service = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {"name": name, "namespace": "example-team-a", "annotations": {key: value}},
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]},
        });
        lab.apply(&service.to_string())?;
        wait_reason(lab, ["example-team-a", name], "AddressAssigned", "NotAdmitted").await?;
    }
    Ok(())
}

async fn second_network_fails_over(lab: &Lab) -> Result<()> {
    let vip: IpAddr = "192.168.20.245".parse()?;
    let owner = lab.wait_owner(vip, None).await?;
    lab.node(&owner)?.netns()?.ip(&["link set eth1 down"])?;
    lab.wait_owner(vip, Some(&owner)).await?;
    wait_served(&lab.remote_host()?, "192.168.20.245", "web-").await
}
