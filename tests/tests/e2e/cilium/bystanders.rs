//! Traffic that the datapath does not steer stays with Cilium.

use std::io;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::cilium::NAMESPACE;
use ferrolb_tests::lab::eventually;
use ferrolb_tests::survival::Protocol;
use ferrolb_tests::timeouts::{REACTION, SETTLING};
use serde_json::json;

use super::site::{Carrier, Clients, EVERY_POD, Site, TEMPORARY, add_addresses, answers, check_unharmed};

/// The endpoint that Cilium gives the Service of a Gateway or an Ingress.
const PLACEHOLDER: &str = "192.192.192.192";

const REQUESTS: u64 = 5;

/// Requests a page ten times from each address among its arguments.
const FETCH: &str = r#"for vip; do for _ in {1..10}; do
    exec 3<>"/dev/tcp/$vip/80"; printf 'GET / HTTP/1.0\r\n\r\n' >&3; grep '"pod"' <&3
done; done"#;

/// Tailscale has accepted a route to one client.
const ADD_ROUTES: &str = "ip tuntap add tailscale0 mode tun; ip link set tailscale0 up
    ip route add 198.51.100.101 dev tailscale0 table 52; ip rule add priority 5270 lookup 52
    ip route add 2001:db8:1::101 dev tailscale0 table 52; ip -6 rule add priority 5270 lookup 52";

const REMOVE_ROUTES: &str =
    "ip rule delete priority 5270; ip -6 rule delete priority 5270; ip link delete tailscale0";

pub(super) async fn pods_nodes_and_node_ports_are_served(site: &Site) -> Result<()> {
    let lab = site.lab();
    site.move_to("n1").await?;
    site.wait_carried_by(Carrier::Datapath).await?;
    // The agent's image has a shell.
    let image = "-o=jsonpath={.spec.template.spec.containers[0].image}";
    let image = lab.kubectl(["get", "-n", NAMESPACE, "daemonset/cilium", image])?;
    let container =
        json!({"name": "shell", "image": image, "imagePullPolicy": "Never", "command": ["sleep", "600"]});
    let vips = Vec::from_iter(site.vips.iter().map(|(vip, _)| vip.to_string()));
    let mut fetch = vec!["timeout", "30", "bash", "-ec", FETCH, "fetch"];
    fetch.extend(vips.iter().map(String::as_str));
    for node in ["n1", "n2"] {
        let pod = format!("client-{node}");
        site.run_pod(&pod, node, &container)?;
        lab.kubectl(["exec", &pod, "--"].iter().chain(&fetch))?;
        lab.exec_in_cilium(node, &fetch).await?;
    }

    let port = lab.kubectl(["get", "service/cluster", "-o=jsonpath={.spec.ports[0].nodePort}"])?;
    let owner = lab.node("n1")?.lan();
    for address in [IpAddr::from(owner.ipv4()), owner.ipv6().into()] {
        for _ in 0..EVERY_POD {
            lab.remote_host()?.http_get(address, port.parse()?).await?;
        }
    }
    Ok(())
}

/// Cilium hands a Gateway's connections to Envoy. These nodes have none, so it refuses them. A packet that skipped
/// Cilium would instead loop between the owner and the router.
pub(super) async fn services_without_pods_stay_with_cilium(site: &Site) -> Result<()> {
    let (lab, client) = (site.lab(), site.lab().remote_host()?);
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "placeholder", "labels": {"kubernetes.io/service-name": "placeholder", TEMPORARY: ""}},
        "endpoints": [{"addresses": [PLACEHOLDER], "conditions": {"ready": true}}],
        "ports": [{"name": "", "port": 9999}],
    });
    lab.apply(&slice.to_string())?;
    for name in ["placeholder", "empty"] {
        site.create_service(
            name,
            &json!({"spec": {"selector": null, "ipFamilyPolicy": "SingleStack"}}),
        )?;
        let vip = lab.wait_addresses(name, 1).await?[0];
        lab.pin(vip, lab.node("n1")?).await?;
        let what = format!("the proxies have seen {name}");
        let condition = eventually(SETTLING, &what, async || site.condition(name).await).await?;
        ensure!(condition.status == "False", "{name} has {condition:?}");

        eventually(REACTION, &format!("Cilium refuses {name}"), async || {
            for _ in 0..REQUESTS {
                let result = client.http_get(vip, 80).await;
                let error = result
                    .as_ref()
                    .err()
                    .and_then(|it| it.downcast_ref::<io::Error>());
                let is_refused = error.is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
                ensure!(is_refused, "a request ended with {result:?}");
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Two of the pods' nodes cannot answer one client directly, but Cilium's SNAT on the owner reaches them.
pub(super) async fn only_a_blocked_client_falls_back(site: &Site) -> Result<()> {
    let (lab, client) = (site.lab(), site.lab().remote_host()?);
    site.move_to("n1").await?;
    site.wait_carried_by(Carrier::Datapath).await?;
    let sources = add_addresses(&client, ["198.51.100.101", "2001:db8:1::101"])?;
    let others = Clients::start(site.flows()?, "another client's fallback").await?;
    let on_nodes = |script| {
        let mut nodes = ["n2", "n3"].into_iter();
        nodes.try_for_each(|node| lab.node(node)?.exec("sh", &["-ec", script]).map(drop))
    };
    on_nodes(ADD_ROUTES)?;
    let result = eventually(REACTION, "the blocked client is served", async || {
        for (vip, _) in &site.vips {
            let served = answers(&client, sources, SocketAddr::new(*vip, 80), Protocol::Tcp).await?;
            ensure!(
                served.len() == EVERY_POD,
                "{vip} answered {} requests",
                served.len()
            );
        }
        Ok(())
    })
    .await;
    let carried = site.check_carried_by(&client, Carrier::Datapath).await;
    on_nodes(REMOVE_ROUTES)?;
    result?;
    carried.context("the other client")?;
    check_unharmed(&others.stop().await?)
}
