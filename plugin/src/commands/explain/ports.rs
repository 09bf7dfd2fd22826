//! Describes a Service's ports, with consecutive ones as a range.

use k8s_openapi::api::core::v1::ServicePort;

use crate::snapshot::service::{protocol, target_port};

/// Describes the ports, sorted by protocol and number. Ports form a range if their target ports are consecutive
/// too.
pub(super) fn ranges(ports: &[ServicePort]) -> Vec<String> {
    let mut ports: Vec<_> = ports.iter().collect();
    ports.sort_by_key(|port| (protocol(port), port.port));
    let offset = |port: &ServicePort| Some(target_port(port).parse::<i32>().ok()? - port.port);
    let runs = ports.chunk_by(|one, next| {
        protocol(one) == protocol(next)
            && next.port - one.port == 1
            && offset(one).is_some_and(|expected| offset(next) == Some(expected))
    });
    runs.filter_map(|run| Some(describe(run.first()?, run.last()?)))
        .collect()
}

/// Describes a range, such as `80-81/TCP to 8080-8081`.
pub(super) fn describe(first: &ServicePort, last: &ServicePort) -> String {
    let range = |of: fn(&ServicePort) -> String| {
        if first.port == last.port {
            of(first)
        } else {
            format!("{}-{}", of(first), of(last))
        }
    };
    format!(
        "{}/{} to {}",
        range(|port| port.port.to_string()),
        protocol(first),
        range(target_port)
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn joins_consecutive_ports_whose_targets_are_consecutive() {
        let mut ports = vec![
            json!({"port": 80, "targetPort": 8080}),
            json!({"port": 81, "targetPort": 8081}),
            json!({"port": 82, "targetPort": 8081}),
            json!({"port": 83, "targetPort": "a"}),
            json!({"port": 84, "targetPort": "b"}),
            json!({"port": 49151}),
        ];
        ports.extend(
            (49152..=49651)
                .rev()
                .map(|port| json!({"port": port, "protocol": "UDP"})),
        );
        let ports: Vec<ServicePort> = serde_json::from_value(Value::from(ports)).unwrap();
        let expected = [
            "80-81/TCP to 8080-8081",
            "82/TCP to 8081",
            "83/TCP to a",
            "84/TCP to b",
            "49151/TCP to 49151",
            "49152-49651/UDP to 49152-49651",
        ];
        assert_eq!(ranges(&ports), expected);
    }
}
