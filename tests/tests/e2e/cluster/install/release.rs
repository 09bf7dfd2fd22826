//! `cargo xtask rehearse`: the release workflow's steps against the lab's registry, then the commands of its notes,
//! of the published README and of the released plugin.

#![allow(clippy::print_stdout, reason = "a rehearsal shows its commands")]

use anyhow::{Result, anyhow, ensure};
use ferrolb_tests::{chart, manual};

use super::setup::{AS_K3S, Readme, wait_clean_doctor};
use super::{POOL, User, fixtures};
use crate::plugin::printed_steps;

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Prints the README as `cargo xtask publish` leaves it, from a copy of the source tree.
const PUBLISHED_README: &str = r#"mkdir source
    (cd "$CARGO_MANIFEST_DIR/.."; cp -R Cargo.toml *.md charts docs examples "$HOME/source")
    name=$(sed -n 's|^home: https://github.com/||p' source/charts/ferrolb/Chart.yaml)
    CARGO_MANIFEST_DIR=$HOME/source/xtask "$BUILT/xtask" publish "${name:-alice/ferrolb}" >&2
    cat source/README.md"#;

/// A user without the source. The release's files stand in for GitHub, and `~/bin` for `/usr/local/bin`.
const WITHOUT_SOURCE: &str = r#"unset -f cargo; mkdir -p bin; PATH=$HOME/bin:$PATH
    curl() { cat "dist/${2#https://github.com/*/releases/latest/download/}"; }
    sudo() { "${@/#\/usr\/local\/bin/$HOME/bin}"; }"#;

/// The commands of the release notes.
pub(super) struct Notes {
    install: String,
    upgrade: String,
    rollback: String,
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_release_installs_into_a_cluster_without_images() -> Result<()> {
        let user = User::start(2).await?;
        user.is_refused(&step("version v0.0.0"), "the tag must be")?;
        user.is_refused(&step("repository https://example.org/lb"), "cargo xtask publish")?;
        user.is_refused(
            &step("pull $REGISTRY"),
            "without credentials: ferrolb-controller ferrolb-speaker ferrolb-proxy charts/ferrolb.",
        )?;
        let Notes { install, .. } = publish(&user)?;
        let unpinned = install.replace(&format!(" --version {VERSION}"), "");
        for part in unpinned.split(&user.run("printf $REGISTRY")?) {
            ensure!(
                chart::installation_page()?.contains(part),
                "the manual's command lacks {part:?}"
            );
        }

        follow(&user, &install)?;
        assert_eq!(rolled_out_images(&user)?, released_images(&user)?);
        user.serve().await?;
        user.wait_datapath("Masqueraded").await?;

        let [apply_crds] = manual::commands("upgrade.md", "CRDs")?;
        follow(
            &user,
            &apply_crds.replace("CHART", "oci://$REGISTRY/charts/ferrolb --devel"),
        )
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_published_readme_gives_a_working_service_in_five_commands() -> Result<()> {
        let user = start_with_released_plugin().await?;
        let readme = Readme::parse(&user.run(PUBLISHED_README)?)?;
        let arch = user.run("printf $ARCH")?;
        follow_without_source(&user, &readme.get_plugin.replace("amd64", &arch))?;
        user.run("cmp bin/kubectl-ferrolb $ARCH/kubectl-ferrolb")?;
        for step in &readme.steps {
            follow_without_source(&user, step)?;
        }
        readme.wait_answered(&user).await?;
        assert_eq!(rolled_out_images(&user)?, released_images(&user)?);
        wait_clean_doctor(&user).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_steps_of_the_released_plugin_install_its_release() -> Result<()> {
        let user = start_with_released_plugin().await?;
        let printed = user.run(&format!(
            "$ARCH/kubectl-ferrolb setup --pool {POOL} 2>&1 > values.yaml"
        ))?;
        println!("{printed}");
        let chart = format!("oci://registry.example.org/ferrolb/charts/ferrolb --version {VERSION} ");
        ensure!(
            printed.contains(&chart) && !printed.contains("xtask"),
            "{printed}"
        );
        let metadata = std::fs::read_to_string(chart::directory().join("Chart.yaml"))?;
        let home = metadata.lines().find_map(|line| line.strip_prefix("home: "));
        let manual = home.map(|home| format!("{home}/blob/v{VERSION}/"));
        let link = format!(" {}docs/gitops.md", manual.unwrap_or_default());
        ensure!(printed.contains(&link), "no{link} in {printed}");
        for step in printed_steps(&printed) {
            follow_without_source(&user, &step)?;
        }
        user.serve().await?;
        wait_clean_doctor(&user).await
    }

    /// `cargo xtask install` stores its images' names in the values that an upgrade reuses.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_release_installs_over_a_source_build_and_rolls_back() -> Result<()> {
        let user = User::start(1).await?;
        follow(
            &user,
            &format!(
                "cargo xtask install --registry $REGISTRY/source --pool {POOL} --set datapath.enabled=true"
            ),
        )?;
        user.serve().await?;
        let (built, addresses) = (
            rolled_out_images(&user)?,
            user.lab.wait_addresses("web", 1).await?,
        );
        let notes = publish(&user)?;
        for (command, images) in [(notes.upgrade, released_images(&user)?), (notes.rollback, built)] {
            follow(&user, &command)?;
            assert_eq!(rolled_out_images(&user)?, images);
            fixtures::wait_served(&user.lab, &addresses).await?;
        }
        Ok(())
    }
}

/// A cluster without images, and a release in its registry and in `dist`.
async fn start_with_released_plugin() -> Result<User> {
    let user = User::start(2).await?;
    user.run(AS_K3S)?;
    let plugin = user.lab.artifacts().released_plugin()?;
    user.run(&format!("ln -sf {plugin:?} $ARCH/kubectl-ferrolb"))?;
    publish(&user)?;
    Ok(user)
}

/// Runs a command of a release, with the lab's registry in place of the one that it names.
fn follow_without_source(user: &User, command: &str) -> Result<()> {
    let words = command.split(' ').map(|word| {
        let is_chart = word.starts_with("oci://") && word.ends_with("/charts/ferrolb");
        if is_chart {
            "oci://$REGISTRY/charts/ferrolb"
        } else {
            word
        }
    });
    follow_in(user, WITHOUT_SOURCE, &Vec::from_iter(words).join(" "))
}

fn step(arguments: &str) -> String {
    format!(r#""$CARGO_MANIFEST_DIR/../.github/release.sh" {arguments}"#)
}

pub(super) fn publish(user: &User) -> Result<Notes> {
    follow(
        user,
        "cargo xtask dist --registry $REGISTRY --arch $ARCH --output dist",
    )?;
    follow(user, &format!("cd dist; {}", step("push $REGISTRY")))?;
    follow(user, &step("pull $REGISTRY"))?;
    let first_notes = user.run(&step("notes $REGISTRY https://example.org/ferrolb"))?;
    ensure!(
        !first_notes.contains("\n### "),
        "a first release lists changes: {first_notes}"
    );
    let notes = user.run(&step("notes $REGISTRY https://example.org/ferrolb v0.1.0"))?;
    ensure!(
        notes.contains("\n### "),
        "a later release lists no changes: {notes}"
    );
    let source = format!("https://example.org/ferrolb/blob/v{VERSION}/");
    ensure!(
        notes.contains(&source) && notes.split("](").skip(1).all(|link| link.starts_with("http")),
        "the notes have a relative link: {notes}"
    );
    let command = |verb: &str| {
        let mut blocks = notes.split("```").filter_map(|block| block.strip_prefix("sh\n"));
        let block = blocks.find(|block| block.starts_with(&format!("helm {verb} ")));
        block
            .map(str::to_owned)
            .ok_or_else(|| anyhow!("no helm {verb} in the notes: {notes}"))
    };
    Ok(Notes {
        install: command("install")?,
        upgrade: command("upgrade")?,
        rollback: command("rollback")?,
    })
}

/// Prints and runs a command, with the lab's addresses and without TLS to its registry.
fn follow(user: &User, command: &str) -> Result<()> {
    follow_in(user, "", command)
}

/// The same in a shell that has first run `prelude`.
fn follow_in(user: &User, prelude: &str, command: &str) -> Result<()> {
    let helm = r#"helm() { [[ $* != *oci://* ]] || set -- "$@" --plain-http; command helm "$@"; }"#;
    let command = command.trim_end().replace("192.168.1.", "192.0.2.");
    println!("$ {command}");
    user.run(&format!("{prelude}\n{helm}\n{command}")).map(drop)
}

fn released_images(user: &User) -> Result<String> {
    user.run(&format!(
        "echo -n $REGISTRY/ferrolb-{{controller,proxy,speaker}}:{VERSION}"
    ))
}

pub(super) fn rolled_out_images(user: &User) -> Result<String> {
    let workloads = [
        "deployment/ferrolb-controller",
        "daemonset/ferrolb-proxy",
        "daemonset/ferrolb-speaker",
    ];
    for workload in workloads {
        fixtures::wait_rolled_out(&user.lab, workload)?;
    }
    let get = [
        "-n",
        chart::NAMESPACE,
        "get",
        "-o=jsonpath={..containers[0].image}",
    ];
    user.lab.kubectl(get.into_iter().chain(workloads))
}
