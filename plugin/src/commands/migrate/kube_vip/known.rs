//! The settings of kube-vip and its cloud provider that the conversion reads, or that cannot affect announcing.

use crate::commands::migrate::unknown::{Annotations, Names};

/// The Helm values of the charts `kube-vip` and `kube-vip-cloud-provider`.
pub(super) const VALUES: Names = Names(
    "affinity cm.data config.address configMapName enabled env envFrom envValueFrom extraEnv hostAliases nodeSelector \
     replicasCount tolerations volumeMounts volumes",
);

/// The flags and variables of the announcing pods. `envFrom`, `config_file` and the routing modes get warnings of
/// their own.
pub(super) const AGENT: Names = Names(
    "--log --prometheusHTTPServer KUBERNETES_* TZ address bgp_* config_file cp_detect cp_enable cp_namespace dhcp_mode \
     dns_mode envFrom health_check_port k8s_config_file kubernetes_addr lb_class_name lb_class_only lb_enable \
     lb_fwdmethod lb_port port prometheus_server svc_election svc_enable svc_leasename vip_address vip_arp vip_cidr \
     vip_ddns vip_interface vip_leaderelection vip_lease* vip_loglevel vip_nodename vip_renewdeadline vip_retryperiod \
     vip_routing* vip_servicesinterface vip_subnet vip_wireguard",
);

/// The flags and variables of the cloud provider.
pub(super) const PROVIDER: Names = Names(
    "--leader-elect* --v -v KUBERNETES_* KUBEVIP_CONFIG_MAP KUBEVIP_CUSTOM_LOADBALANCERCLASS_NAME \
     KUBEVIP_ENABLE_LOADBALANCERCLASS KUBEVIP_NAMESPACE TZ",
);

pub(super) const ANNOTATIONS: Annotations = Annotations {
    relevant: Names("kube-vip.io/*"),
    known: Names(
        "kube-vip.io/active-endpoint* kube-vip.io/ddns kube-vip.io/egress kube-vip.io/forwardUPNP kube-vip.io/hwaddr \
         kube-vip.io/ignore kube-vip.io/requestedIP kube-vip.io/serviceInterface kube-vip.io/serviceVLAN kube-vip.io/vipHost",
    ),
};
