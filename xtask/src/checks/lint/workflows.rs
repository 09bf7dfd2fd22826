//! Runs actionlint on the GitHub workflows.

use std::process::Command;

use anyhow::Result;

use crate::process;
use crate::tools::conda;
use crate::workspace::Workspace;

const VERSION: &str = "1.7.12";

/// actionlint also runs `shellcheck` on the steps if that is in the PATH, as it is on GitHub's runners.
pub(super) fn check(workspace: &Workspace) -> Result<()> {
    let mut actionlint = match conda::install(workspace, &[&format!("actionlint={VERSION}")]) {
        Ok(directory) => Command::new(directory.join("actionlint")),
        Err(error) => {
            process::note(&format!("no prebuilt actionlint: {error:#}"));
            process::require("go", "actionlint needs Go or micromamba.")?;
            let mut go = Command::new("go");
            go.args([
                "run",
                &format!("github.com/rhysd/actionlint/cmd/actionlint@v{VERSION}"),
            ]);
            go
        }
    };
    // Without arguments, it finds the files only in a git checkout.
    for entry in workspace.root().join(".github/workflows").read_dir()? {
        actionlint.arg(entry?.path());
    }
    process::run(actionlint.current_dir(workspace.root()))
}
