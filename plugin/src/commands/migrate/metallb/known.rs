//! MetalLB's settings that the conversion reads, or that cannot affect announcing.

use crate::commands::migrate::unknown::{Annotations, Names};

/// The values of the Helm chart.
pub(super) const VALUES: Names = Names(
    "configInline controller.affinity controller.enabled controller.nodeSelector controller.tls* controller.tolerations \
     controller.webhookMode crds enabled frr-k8s.crds frrk8s loadBalancerClass networkpolicies speaker.affinity \
     speaker.enabled speaker.excludeInterfaces.enabled speaker.frr speaker.frrMetrics speaker.ignoreExcludeLB \
     speaker.initContainers speaker.memberlist speaker.nodeSelector speaker.reloader speaker.secret* \
     speaker.tolerateMaster speaker.tolerations tls",
);

/// The fields in the spec of the operator's `MetalLB` resource.
pub(super) const OPERATOR: Names =
    Names("bgpBackend controller* loadBalancerClass nodeSelector speakerConfig.affinity speakerTolerations");

/// The flags and environment variables of the controller and the speaker.
pub(super) const CONTAINER: Names = Names(
    "--cert-* --config --deployment --disable-cert-rotation --enable-pprof --frrk8s-namespace --host --ignore-exclude-lb \
     --lb-class --log-level --metrics-* --ml-* --node-name --pod-name --port --pprof-* --tls-* --webhook-* FRR* \
     KUBERNETES_* METALLB_BGP_TYPE METALLB_DEPLOYMENT METALLB_HOST METALLB_ML_* METALLB_NODE_NAME METALLB_POD_NAME TZ",
);

pub(super) const ANNOTATIONS: Annotations = Annotations {
    relevant: Names("metallb.*"),
    known: Names("metallb.io/ip-allocated-from-pool metallb.universe.tf/ip-allocated-from-pool"),
};
