//! Applies this version's CustomResourceDefinitions. The chart's pre-upgrade hook runs it.

use anyhow::Context;
use ferrolb_runtime::args::ClientArgs;
use ferrolb_runtime::client;
use kube::api::{Patch, PatchParams};
use kube::core::Request;

/// If this variable is `true`, the binary ignores its flags and only calls [`run`].
pub const VARIABLE: &str = "FERROLB_UPGRADE_CRDS";

const DEFINITIONS: [(&str, &str); 5] = [
    (
        "addressclaims.ferrolb.io",
        include_str!("../../charts/ferrolb/crds/addressclaims.yaml"),
    ),
    (
        "addresspools.ferrolb.io",
        include_str!("../../charts/ferrolb/crds/addresspools.yaml"),
    ),
    (
        "bgpadvertisements.ferrolb.io",
        include_str!("../../charts/ferrolb/crds/bgpadvertisements.yaml"),
    ),
    (
        "bgppeers.ferrolb.io",
        include_str!("../../charts/ferrolb/crds/bgppeers.yaml"),
    ),
    (
        "nodestates.ferrolb.io",
        include_str!("../../charts/ferrolb/crds/nodestates.yaml"),
    ),
];

/// Applies all definitions.
///
/// # Errors
/// If there are no credentials, or the API server rejects a definition.
pub async fn run(args: &ClientArgs) -> anyhow::Result<()> {
    let client = client::connect(args).await?;
    let definitions = Request::new("/apis/apiextensions.k8s.io/v1/customresourcedefinitions");
    // Under Helm's own name, a later `helm install` can apply them without a conflict.
    let params = PatchParams::apply("helm").force();
    for (name, yaml) in DEFINITIONS {
        // The API server reads YAML, so the image needs no parser.
        let request = definitions
            .patch(name, &params, &Patch::Apply(()))?
            .map(|_| yaml.into());
        client
            .request_text(request)
            .await
            .with_context(|| format!("cannot upgrade the CRD {name}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::manifest;

    use super::*;

    #[test]
    fn applies_every_generated_definition() {
        let generated = manifest::render().expect("the definitions").into_iter();
        let names: Vec<String> = generated
            .map(|(file, _)| file.replace(".yaml", ".ferrolb.io"))
            .collect();
        assert_eq!(names, DEFINITIONS.map(|(name, _)| name));
        for (name, yaml) in DEFINITIONS {
            assert!(yaml.contains(&format!("\n  name: {name}\n")), "{name}");
        }
    }
}
