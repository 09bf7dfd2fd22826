//! BGPPeers and BGPAdvertisements in the chart's values.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use ferrolb_tests::chart;
use kube::CustomResourceExt;
use serde_json::{Value, json};

use super::render;
use super::values::object;

const ADVERTISEMENT: &str = r#"--set-json=bgpAdvertisements=[{"name": "all"}]"#;

#[test]
fn renders_objects_from_values_unchanged() -> Result<()> {
    let spec = json!({"address": "2001:db8::1", "asn": 4_200_000_000_u32, "localASN": u32::MAX, "bfd": {}});
    let mut entry = spec.clone();
    entry["name"] = json!("10");
    let rendered = render(&[&format!("--set-json=bgpPeers=[{entry}]"), ADVERTISEMENT])?;
    let peer = object(&rendered, "BGPPeer")?;
    assert_eq!(peer["metadata"]["name"], "10");
    assert_eq!(peer["spec"], spec);
    assert_eq!(object(&rendered, "BGPAdvertisement")?["spec"], json!({}));
    Ok(())
}

#[test]
fn an_upgrade_cannot_add_a_crd_and_its_objects_together() -> Result<()> {
    let mut flags = vec![ADVERTISEMENT, "--is-upgrade"];
    render(&flags).context("without a cluster")?;
    flags.push("--api-versions=ferrolb.io/v1alpha1/AddressPool");
    let error = render(&flags).expect_err("the CRD is missing").to_string();
    ensure!(error.contains("bgpAdvertisements: the cluster has no"), "{error}");
    flags.push("--api-versions=ferrolb.io/v1alpha1/BGPAdvertisement");
    object(&render(&flags)?, "BGPAdvertisement").map(drop)
}

#[test]
fn values_schema_matches_the_crds() -> Result<()> {
    let schema = fs::read_to_string(chart::directory().join("values.schema.json"))?;
    let schema: Value = serde_json::from_str(&schema)?;
    let fields = |schema: &Value| -> BTreeSet<String> {
        let keys = schema["properties"].as_object().unwrap().keys();
        keys.filter(|key| !["name", "labels", "annotations"].contains(&key.as_str()))
            .cloned()
            .collect()
    };
    let spec =
        |crd: Value| crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"].clone();
    let (peer, in_values) = (
        spec(json!(BGPPeer::crd())),
        &schema["properties"]["bgpPeers"]["items"],
    );
    assert_eq!(fields(in_values), fields(&peer));
    assert_eq!(
        fields(&in_values["properties"]["bfd"]),
        fields(&peer["properties"]["bfd"])
    );
    assert_eq!(
        fields(&schema["properties"]["bgpAdvertisements"]["items"]),
        fields(&spec(json!(BGPAdvertisement::crd())))
    );
    Ok(())
}
