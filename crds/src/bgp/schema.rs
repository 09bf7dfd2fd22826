//! The schemas and CEL rules of the BGP resources' fields. `convert::bgp` repeats these checks in Rust.
//!
//! The API server estimates the worst-case cost of each CEL expression, and rejects the CRD if it is too high. Every
//! list and string that a rule reads therefore has a maximum length.
//!
//! Kubernetes 1.31 estimates an unbounded cost for converting a number to a string, and for comparing two IP values.
//! So error messages do not repeat the value of a numeric field, and rules compare addresses as strings.

use ferrolb_core::bgp::routes::Community;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

/// The AS number that stands for any four-byte one (RFC 6793, section 9).
pub(crate) const AS_TRANS: u32 = 23456;

pub(super) const SOURCE_HAS_SAME_FAMILY: &str =
    "!has(self.sourceAddress) || self.sourceAddress.contains(':') == self.address.contains(':')";

pub(super) const NEXT_HOPS_ARE_UNUSED: &str = "!has(self.nextHops) || \
     !(self.address in self.nextHops || (has(self.sourceAddress) && self.sourceAddress in self.nextHops))";

pub(super) const KEEPALIVE_FITS_HOLD_TIME: &str = "!has(self.keepaliveSeconds) || \
     self.keepaliveSeconds <= (has(self.holdTimeSeconds) ? self.holdTimeSeconds : 9) / 3";

pub(super) const SELECTED_ROUTES_ARE_HOST_ROUTES: &str = "!has(self.serviceSelectors) || self.serviceSelectors.size() == 0 || \
    ((!has(self.aggregationLength) || self.aggregationLength == 32) && \
    (!has(self.aggregationLengthV6) || self.aggregationLengthV6 == 128))";

/// The error message for an advertisement that both selects Services and aggregates routes.
pub(crate) const AGGREGATE_OF_SELECTED: &str = "serviceSelectors cannot be combined with aggregationLength or \
    aggregationLengthV6, because the route would also cover other Services. Remove one of them";

/// The schema of an address at either end of a BGP session's TCP connection.
pub(super) fn endpoint(_: &mut SchemaGenerator) -> Schema {
    address(
        "ip(self).isGlobalUnicast() || ip(self).isLoopback() || \
         (ip(self).family() == 4 && ip(self).isLinkLocalUnicast())",
        "must be a unicast address, and not an IPv6 link-local one",
    )
}

pub(super) fn next_hops(_: &mut SchemaGenerator) -> Schema {
    let item = address(
        "ip(self).isGlobalUnicast()",
        "must be a unicast address, and neither a loopback nor a link-local one",
    );
    json_schema!({"type": "array", "maxItems": 256, "items": item, "x-kubernetes-list-type": "set"})
}

pub(super) fn router_id(_: &mut SchemaGenerator) -> Schema {
    address(
        "ip(self).family() == 4 && !ip(self).isUnspecified()",
        "must be an IPv4 address other than 0.0.0.0",
    )
}

/// The schema of an AS number. The format is int64, because int32 would exclude the private four-byte numbers.
pub(super) fn as_number(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "integer",
        "format": "int64",
        "minimum": 1,
        "maximum": u32::MAX,
        "x-kubernetes-validations": [{
            "rule": format!("self != {AS_TRANS}"),
            "message": format!("{AS_TRANS} is reserved as AS_TRANS: write the four-byte AS number itself"),
        }],
    })
}

pub(super) fn communities(_: &mut SchemaGenerator) -> Schema {
    let names = Community::names().collect::<Vec<_>>().join("|");
    let is_standard = "self.matches('^[0-9]{1,10}:[0-9]{1,10}$')";
    let is_large = "self.matches('^(large:)?[0-9]{1,10}(:[0-9]{1,10}){2}$')";
    let rules = [
        rule(
            &format!("{is_standard} || {is_large} || self.matches('^({names})$')"),
            "is not a community: write two numbers such as 65000:100, three such as 65000:1:100, or a name such \
             as no-export",
        ),
        rule(
            &format!("!{is_standard} || [0, 1].all(i, int(self.split(':')[i]) <= 65535)"),
            "has a number above 65535: use a large community, such as 4200000000:1:100",
        ),
        rule(
            &format!(
                "!{is_large} || [1, 2, 3].all(i, int(self.split(':')[self.split(':').size() - i]) <= 4294967295)"
            ),
            "has a number above 4294967295",
        ),
    ];
    json_schema!({
        "type": "array",
        "maxItems": 64,
        "items": {"type": "string", "maxLength": 40, "x-kubernetes-validations": rules},
    })
}

/// A list of label selectors. The schema of `LabelSelector` itself accepts any operator.
pub(crate) fn selectors(_: &mut SchemaGenerator) -> Schema {
    let expression = json!({
        "type": "object",
        "required": ["key", "operator"],
        "properties": {
            "key": {"description": "The label's key.", "type": "string"},
            "operator": {
                "description": "How the label relates to the values.",
                "type": "string",
                "enum": ["In", "NotIn", "Exists", "DoesNotExist"],
            },
            "values": {"description": "The values of In and NotIn.", "type": "array", "items": {"type": "string"}},
        },
        "x-kubernetes-validations": [{
            "rule": "(self.operator in ['In', 'NotIn']) == (has(self.values) && self.values.size() > 0)",
            "message": "In and NotIn need values, and Exists and DoesNotExist take none",
        }],
    });
    let selector = json!({
        "description": "A label selector. An empty one matches all objects.",
        "type": "object",
        "properties": {
            "matchExpressions": {
                "description": "Requirements that must all hold.",
                "type": "array",
                "maxItems": 64,
                "items": expression,
            },
            "matchLabels": {
                "description": "Labels that must all be present.",
                "type": "object",
                "additionalProperties": {"type": "string"},
            },
        },
    });
    json_schema!({"type": "array", "maxItems": 64, "items": selector})
}

/// An IP address that meets a condition.
fn address(condition: &str, problem: &str) -> Schema {
    let rules = [
        rule(
            "isIP(self)",
            "is not an IP address: write one such as 192.168.1.1, without a prefix length or port",
        ),
        rule(&format!("!isIP(self) || ({condition})"), problem),
    ];
    json_schema!({"type": "string", "maxLength": 45, "x-kubernetes-validations": rules})
}

/// A rule on a string, whose message quotes the string.
fn rule(rule: &str, problem: &str) -> Value {
    json!({"rule": rule, "messageExpression": format!("'\"' + self + '\" {problem}'")})
}
