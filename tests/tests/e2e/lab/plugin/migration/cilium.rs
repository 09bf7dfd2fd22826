//! The documented migration from Cilium and back. Cilium itself does not run: the test creates its objects, its Leases
//! and the Service status that it leaves. The commands come from the manual.

use anyhow::{Context, Result, ensure};
use ferrolb_crds::annotation::MOVE_TO;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::manual;
use ferrolb_tests::timeouts::RECONCILE;
use kube::ResourceExt;
use serde_json::json;

use crate::plugin::Plugin;
use crate::tenant::Tenant;
use crate::workloads;

const OPERATOR: &str = "cilium-operator";

/// Each Service's name, address and the holder of its Lease. The only pod is on n1, which FerroLB would prefer.
const SERVICES: [[&str; 3]; 3] = [
    ["a", "192.0.2.203", "n2"],
    ["b", "192.0.2.202", "n1"],
    ["c", "192.0.2.201", "n2"],
];

const OBJECTS: &str = r#"
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: lan}
spec: {blocks: [{start: 192.0.2.200, stop: 192.0.2.209}]}
---
apiVersion: cilium.io/v2alpha1
kind: CiliumL2AnnouncementPolicy
metadata: {name: all}
spec: {loadBalancerIPs: true, externalIPs: true}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: cilium-config, namespace: kube-system}
data: {kube-proxy-replacement: "true", enable-l2-announcements: "true"}
"#;

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn cut_over_keeps_each_address_on_the_node_with_ciliums_lease() -> Result<()> {
        let lab = Lab::builder()
            .process_nodes(2)
            .keep_nodes_ready()
            .workload_controllers()
            .start()
            .await?;
        let plugin = Plugin::of(&lab);
        let tenant = Tenant::new(&lab, "default").await?;
        let [cut_over, finish] = manual::commands("cilium.md", "4. Cut over")?;
        let [_, restore] = manual::commands("cilium.md", "Go back to Cilium")?;
        install_cilium(&lab, &tenant).await?;
        let before = specs(&lab)?;
        lab.install_crds().await?;
        let _controllers = lab.start_controller(1, &["--leader-elect=false"]).await?;
        lab.start_speakers(&["--failover-profile=balanced"]).await?;

        let refusal = [
            "scale deployment cilium-operator --replicas=0",
            "Nothing was changed",
        ];
        plugin.expect("migrate cilium --cut-over", 1, &refusal)?;
        plugin.paste(&finish)?.expect(1, &[])?;
        assert_eq!(specs(&lab)?, before, "the second block ran before the first");

        let ran = plugin
            .paste(&cut_over)?
            .expect(0, &["now announces: 3. Delete Cilium's pools"])?;
        ensure!(!ran.stderr.contains("(Node"), "{}", ran.stderr);
        let conflicts = ["CiliumLoadBalancerIPPool lan", "CiliumL2AnnouncementPolicy all"];
        plugin.expect("doctor", 1, &conflicts)?;
        plugin.paste(&finish)?.expect(0, &[])?;
        assert_eq!(specs(&lab)?, r#"{"externalIPs":true,"loadBalancerIPs":false}"#);
        assert_eq!(workloads::replicas(&lab, "kube-system", OPERATOR).await?, 1);
        let report = plugin.json("doctor")?.to_string();
        ensure!(!report.contains("OtherLoadBalancer"), "{report}");

        for [name, address, node] in SERVICES {
            tenant.wait_for_ingress(name, &[address]).await?;
            let claim = tenant.claim(address).await?.context("no claim")?;
            ensure!(
                !claim.annotations().contains_key(MOVE_TO),
                "{address} is still pinned"
            );
            let status = claim.status.context("no status")?;
            assert_eq!(status.owner.context("no owner")?.node, node, "{address}");
            assert_eq!(status.last_move.and_then(|moved| moved.from), None, "{address}");
        }

        plugin.paste(&restore)?.expect(0, &[])?;
        assert_eq!(specs(&lab)?, before);
        Ok(())
    }
}

async fn install_cilium(lab: &Lab, tenant: &Tenant) -> Result<()> {
    workloads::create_cilium_crds(lab)?;
    eventually(RECONCILE, "Cilium's CRDs are served", async || lab.apply(OBJECTS)).await?;
    let container = json!({"name": OPERATOR, "image": "example.org/operator"});
    let pod = json!({"containers": [container], "nodeSelector": {"no": "node"}});
    workloads::create(lab, "Deployment", ["kube-system", OPERATOR], "name", &pod)?;
    lab.run_app("web", &["n1"]).await?;
    for [name, address, node] in SERVICES {
        let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]});
        tenant.service(name, json!({"spec": spec})).await?;
        let status = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
        tenant.change_status(name, status).await?;
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": {"holderIdentity": node},
            "metadata": {"namespace": "kube-system", "name": format!("cilium-l2announce-default-{name}")},
        });
        lab.apply(&lease.to_string())?;
    }
    Ok(())
}

/// The specs of Cilium's pools and announcement policies.
fn specs(lab: &Lab) -> Result<String> {
    let kinds = "ciliumloadbalancerippools,ciliuml2announcementpolicies";
    let printed = lab.kubectl(["get", kinds, "-o", "jsonpath={.items[*].spec}"])?;
    Ok(printed.trim().to_owned())
}
