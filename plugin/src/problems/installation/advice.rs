//! Says how to find out why a pod is not ready.

use crate::snapshot::installation::Pod;

pub(super) fn advice(pod: &Pod) -> String {
    let Pod { name, container, .. } = pod;
    let kubectl = format!("kubectl -n {}", pod.namespace);
    match pod.waiting.as_str() {
        "ErrImageNeverPull" => format!(
            "The pod's node lacks its image. If the tag is right, the node is new or was skipped. \
             Run `cargo xtask install` again, or import the images there. See the image with: {kubectl} describe pod {name}"
        ),
        "ErrImagePull" | "ImagePullBackOff" => format!(
            "Check that the registry has the image for the node's architecture, and that the node can pull it. \
             See the cause with: {kubectl} describe pod {name}"
        ),
        _ if pod.has_crashed() => format!("See the cause with: {kubectl} logs {name} -c {container}"),
        _ if pod.awaits_turn => {
            format!("If this lasts, see the cause with: {kubectl} logs {name} -c await-turn")
        }
        _ => format!("See the cause with: {kubectl} describe pod {name}"),
    }
}
