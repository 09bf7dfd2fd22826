//! Repeats the recorded commands of `kubectl ferrolb`, and compares exit codes and JSON output.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::release::Release;
use serde::Deserialize;
use serde_json::Value;

use super::{check_kept, shape};
use crate::plugin::Plugin;

#[derive(Deserialize)]
pub(super) struct Recorded {
    pub(super) arguments: String,
    input: String,
    code: i32,
    pub(super) output: Value,
}

/// The lab must have the release's stored objects. The commands move VIPs.
pub(super) fn check(lab: &Lab, release: &Release) -> Result<()> {
    let plugin = Plugin::of(lab);
    for old in serde_json::from_str::<Vec<Recorded>>(&release.read("plugin.json")?)? {
        let what = format!("kubectl ferrolb {}", old.arguments);
        let new = plugin.run(&old.arguments, &old.input)?;
        ensure!(
            new.code == old.code,
            "{what}: the exit code was {}: {new:?}",
            old.code
        );
        if !old.output.is_null() {
            let mut released = shape("", &old.output);
            // It is null here, because this lab's speakers are not pods.
            released.remove(".nodes.*.speakerReady: boolean");
            check_kept(&what, &released, &shape("", &new.json()?))?;
        }
    }
    Ok(())
}
