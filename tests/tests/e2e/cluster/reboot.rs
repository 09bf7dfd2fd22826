//! A node with a real kubelet reboots without a drain, under traffic.

use anyhow::Result;
use ferrolb_tests::lab::Lab;
use ferrolb_tests::survival::Stage;

use super::fixtures::{POOL, install};
use crate::lab::datapath::survival::serving::{REBOOT, run_all};

/// The test identifies a pod's node by its name.
const WEB: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: ferrolb.test/testapp:1
        args: [serve]
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: POD_NAME, value: web-$(NODE_NAME)-1}
        readinessProbe: {httpGet: {path: /ready, port: 8080}, periodSeconds: 1}
";

mod full {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn new_connections_avoid_a_rebooting_node() -> Result<()> {
            let lab = Lab::builder().pod_nodes(3).default_timers().start().await?;
            install(&lab, &["--set-json", POOL, "--set=datapath.enabled=true"])?;
            lab.apply(WEB)?;
            lab.kubectl(["rollout", "status", "daemonset/web", "--timeout=60s"])?;
            let stage = Stage::around(lab).await?;
            stage.wait_datapath().await?;
            run_all(&stage, REBOOT).await
        }
    }
}
