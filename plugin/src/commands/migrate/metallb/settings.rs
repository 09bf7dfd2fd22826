//! Reports MetalLB's settings outside its pools and advertisements, which an AddressPool cannot express.

use serde_json::{Value, json};

use super::{GROUP, known};
use crate::commands::migrate::settings::{self, Setting};
use crate::commands::migrate::source::Source;
use crate::commands::migrate::unknown;
use crate::finding::Finding;
use crate::manifests::{self, Manifest, items, text};
use crate::snapshot::Snapshot;
use crate::snapshot::workload::Workload;

const SPEAKERS: &str = "MetalLB's speakers";

/// Major, minor and patch.
pub(super) type Version = [u32; 3];

/// MetalLB's default exclusions: virtual interfaces, on which no client asks for an address.
const VIRTUAL_INTERFACES: [&str; 14] = [
    "docker",
    "cbr",
    "dummy",
    "virbr",
    "lxc",
    "lxcbr",
    "veth",
    "lo",
    "cali",
    "tunl",
    "flannel",
    "kube-ipvs",
    "cni",
    "nodelocaldns",
];

/// Reports the settings that need the user's attention, and then the unrecognized ones. Each `of_*` function below
/// reads one kind of input, and returns `Setting`s: pairs of a message and its fix.
pub(super) fn check(source: &Source) -> Vec<Finding> {
    let snapshot = &source.snapshot;
    let objects = source.objects.iter().map(|object| {
        let found = match (object.group(), object.kind()) {
            ("apps", "DaemonSet" | "Deployment") => of_workload(&object.value, snapshot),
            (GROUP, "MetalLB") => of_operator(&object.value, snapshot),
            (_, "ConfigMap") => Vec::from_iter(excluded_interfaces(object)),
            _ => Vec::new(),
        };
        (object, found)
    });
    let values = source.values.iter();
    let values = values.map(|values| (&values.origin, of_values(&values.tree, snapshot)));
    let mut findings = Vec::new();
    for (object, found) in objects.chain(values).filter(|(_, found)| !found.is_empty()) {
        findings.extend(settings::findings(&object.describe(), found));
    }
    for object in &source.objects {
        findings.extend(unknown::finding(object, unknown_settings(object)));
    }
    for values in &source.values {
        findings.extend(unknown::finding(
            &values.origin,
            unknown::values(&values.tree, known::VALUES),
        ));
    }
    findings
}

/// The settings of the operator's resource, or of MetalLB's own container, that the migration does not recognize.
fn unknown_settings(object: &Manifest) -> Vec<String> {
    let spec = settings::pod_spec(&object.value);
    match (object.group(), object.kind()) {
        (GROUP, "MetalLB") => unknown::values(spec, known::OPERATOR),
        ("apps", "DaemonSet" | "Deployment") => {
            let workload = settings::workload(&object.value);
            let component = ["controller", "speaker"]
                .into_iter()
                .find(|component| workload.is_metallb(component));
            // The other containers are FRR and its helpers.
            let containers = items(spec, "/containers");
            let named = |name| {
                containers
                    .iter()
                    .find(|container| text(container, "/name").ends_with(name))
            };
            let container = component.and_then(|name| named(name).or(containers.first()));
            container
                .map(|container| unknown::of_container(container, known::CONTAINER))
                .unwrap_or_default()
        }
        _ => Vec::new(),
    }
}

/// Whether the input has the controller of MetalLB 0.13, which reads AddressPools beside IPAddressPools.
pub(super) fn reads_both_kinds(source: &Source) -> bool {
    controller(source)
        .is_some_and(|workload| workload.has_image(&[":v0.13."]) || workload.has_image(&[":0.13."]))
}

/// The name of the ConfigMap that MetalLB reads up to version 0.12.
pub(super) fn config_map_name(source: &Source) -> String {
    let flag = controller(source).and_then(|workload| Some(workload.flag("config").pop()?.to_owned()));
    flag.unwrap_or_else(|| "config".to_owned())
}

fn controller(source: &Source) -> Option<Workload> {
    let deployments = source
        .objects
        .iter()
        .filter(|object| object.is("apps", "Deployment"));
    deployments
        .map(|object| settings::workload(&object.value))
        .find(|workload| workload.is_metallb("controller"))
}

/// The version in the tag of a controller's or speaker's image.
pub(super) fn version(source: &Source) -> Option<Version> {
    let workloads = source.objects.iter().filter(|object| object.group() == "apps");
    let containers = workloads.flat_map(|object| items(settings::pod_spec(&object.value), "/containers"));
    containers
        .map(|container| text(container, "/image"))
        .find_map(|image| {
            let (name, tag) = image.split('@').next()?.rsplit_once(':')?;
            let is_own =
                name.contains("metallb") && (name.ends_with("controller") || name.ends_with("speaker"));
            let mut numbers = tag
                .trim_start_matches('v')
                .split(['.', '-'])
                .map(|part| part.parse::<u32>().ok());
            let version = [numbers.next()??, numbers.next()??, numbers.next()??];
            is_own.then_some(version)
        })
}

fn of_workload(object: &Value, snapshot: &Snapshot) -> Vec<Setting> {
    let workload = settings::workload(object);
    let mut found = Vec::new();
    if workload.is_metallb("controller") {
        let classes = workload.flag("lb-class");
        found.extend(
            classes
                .last()
                .and_then(|class| settings::class("MetalLB", class, snapshot)),
        );
    }
    // Skip stopped speakers. The migration stops them with a node selector, which is not the user's setting.
    let is_stopped = object.get("status").is_some() && !workload.is_running();
    if workload.is_metallb("speaker") && !is_stopped {
        let pod = settings::pod_spec(object);
        found.extend(settings::placement(SPEAKERS, pod));
        found.extend(settings::tolerations(
            SPEAKERS,
            items(pod, "/tolerations"),
            snapshot,
        ));
        if workload.flag("ignore-exclude-lb") == ["true"] {
            found.push(ignores_exclude_label());
        }
    }
    found
}

fn of_values(values: &Value, snapshot: &Snapshot) -> Vec<Setting> {
    let speaker = values.get("speaker").unwrap_or(&Value::Null);
    let is = |field, expected| speaker.get(field).and_then(Value::as_bool) == Some(expected);
    let mut found = settings::placement(SPEAKERS, speaker);
    let mut tolerations = items(speaker, "/tolerations").to_vec();
    // The chart's `tolerateMaster` is on by default.
    let tolerates_control_plane = !is("tolerateMaster", false);
    if tolerates_control_plane {
        tolerations.push(settings::control_plane_toleration());
    }
    found.extend(settings::tolerations(SPEAKERS, &tolerations, snapshot));
    if is("ignoreExcludeLB", true) {
        found.push(ignores_exclude_label());
    }
    if is("enabled", false) {
        let message = "MetalLB's speakers are disabled, so it only allocates addresses.";
        found.push((
            message.to_owned(),
            "To keep that, set layer2: [] in each pool.".to_owned(),
        ));
    }
    found.extend(settings::class(
        "MetalLB",
        text(values, "/loadBalancerClass"),
        snapshot,
    ));
    found
}

/// The operator's resource has the chart's settings under other names.
fn of_operator(object: &Value, snapshot: &Snapshot) -> Vec<Setting> {
    let field = |name| object.pointer(&format!("/spec/{name}"));
    let values = json!({
        "loadBalancerClass": field("loadBalancerClass"),
        "speaker": {
            "nodeSelector": field("nodeSelector"),
            "tolerations": field("speakerTolerations"),
            "affinity": field("speakerConfig/affinity"),
        },
    });
    let mut found = of_values(&values, snapshot);
    found.push((
        "MetalLB's operator would restart the workloads that the migration stops.".to_owned(),
        "Scale the operator to 0 before the cut-over.".to_owned(),
    ));
    found
}

fn ignores_exclude_label() -> Setting {
    (
        "MetalLB also announces from nodes with the label exclude-from-external-load-balancers.".to_owned(),
        "Set FerroLB's chart value speaker.ignoreExcludeLabel to true.".to_owned(),
    )
}

fn excluded_interfaces(object: &Manifest) -> Option<Setting> {
    let files = manifests::yaml::<Value>(text(&object.value, "/data/excludel2.yaml")).ok()?;
    let patterns = items(files.first()?, "/announcedInterfacesToExclude").iter();
    let is_default = |pattern: &str| {
        let name = pattern.trim_matches(['^', '$']).trim_end_matches(".*");
        VIRTUAL_INTERFACES.contains(&name)
    };
    let custom: Vec<_> = patterns
        .filter_map(Value::as_str)
        .filter(|pattern| !is_default(pattern))
        .collect();
    if custom.is_empty() {
        return None;
    }
    Some((
        format!(
            "MetalLB does not announce on interfaces that match {}.",
            custom.join(", ")
        ),
        "Exclude them in each pool's layer2 interfaces, with an entry such as \"!eth1\".".to_owned(),
    ))
}
