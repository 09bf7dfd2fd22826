//! Checks that the user has provided Cilium, before anything slow starts. xtask neither builds nor downloads it.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, ensure};

/// The variable that names the directory of Cilium's archives.
pub(crate) const VARIABLE: &str = "FERROLB_CILIUM_DIR";

const ADVICE: &str = "FERROLB_CILIUM_DIR must name a directory with Cilium's chart (*.tgz) and the image archives (*.tar) \
    of its agent and operator-generic. docs/contributing/testing.md#cilium has the commands that download them";

/// The absolute path of that directory.
pub(crate) fn directory() -> Result<PathBuf> {
    let directory = env::var_os(VARIABLE).context("it is not set").context(ADVICE)?;
    check(Path::new(&directory)).context(ADVICE)
}

fn check(directory: &Path) -> Result<PathBuf> {
    let shown = directory.display();
    let entries = fs::read_dir(directory).with_context(|| format!("cannot read {shown}"))?;
    let files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    let count = |extension: &str| {
        let files = files.iter();
        files
            .filter(|file| file.extension().is_some_and(|it| it == extension))
            .count()
    };
    ensure!(
        count("tgz") == 1,
        "{shown} has {} charts instead of one",
        count("tgz")
    );
    ensure!(count("tar") > 0, "{shown} has no image archive");
    Ok(fs::canonicalize(directory)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_missing_archive() {
        let directory = env::temp_dir().join(format!("ferrolb-cilium-{}", std::process::id()));
        let problem = || format!("{:#}", check(&directory).unwrap_err());
        assert!(problem().starts_with("cannot read"));
        fs::create_dir(&directory).unwrap();
        assert!(problem().ends_with("has 0 charts instead of one"));
        fs::write(directory.join("cilium-1.19.5.tgz"), "").unwrap();
        assert!(problem().ends_with("has no image archive"));
        fs::write(directory.join("cilium.tar"), "").unwrap();
        let checked = check(&directory);
        fs::remove_dir_all(&directory).unwrap();
        checked.unwrap();
    }
}
