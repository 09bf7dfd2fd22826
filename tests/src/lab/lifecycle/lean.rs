//! Saves and distributes CPU time in the default test suite.
//!
//! The default test suite starts over 100 control planes, and spends most of its CPU time on that. The demo, the
//! benchmarks and `cargo xtask test --full` use stock ones, and by default normal priorities.

use crate::lab::process::Launch;

/// API groups that neither FerroLB nor the tests use. Kubernetes 1.31 also serves flowcontrol as a beta, and does not
/// become ready with only that version.
const API_SERVER: [&str; 2] = [
    "--runtime-config=autoscaling/v1=false,autoscaling/v2=false,batch/v1=false,certificates.k8s.io/v1=false,\
     flowcontrol.apiserver.k8s.io/v1=false,policy/v1=false,api/beta=false",
    "--enable-priority-and-fairness=false",
];

/// Without a port, the controller manager does not generate an RSA key for it.
const CONTROLLER_MANAGER: [&str; 2] = [
    "--controllers=endpointslice,garbagecollector,namespace,nodelifecycle,serviceaccount",
    "--secure-port=0",
];

/// Adds to the list in [`CONTROLLER_MANAGER`].
pub(crate) const WORKLOAD_CONTROLLERS: &str = "--controllers=daemonset,deployment,replicaset,statefulset";

/// Whether `cargo xtask test` asked for lean control planes.
pub(crate) fn is_requested() -> bool {
    std::env::var_os("FERROLB_LAB_LEAN").is_some()
}

/// Turns off what a component does not need, and limits it to one CPU.
pub(crate) fn trim(component: Launch) -> Launch {
    let flags: &[&str] = match component.name.as_str() {
        "kube-apiserver" => &API_SERVER,
        "kube-controller-manager" => &CONTROLLER_MANAGER,
        _ => &[],
    };
    component.args(flags).env("GOMAXPROCS", "1")
}

/// Lets a process on the path of a time limit run as if its node had CPUs of its own. The default suite saturates the
/// machine with unoptimized code, which would otherwise delay the process for hundreds of milliseconds.
pub(crate) fn prioritize(mut launch: Launch) -> Launch {
    launch.has_priority |= is_requested();
    launch
}
