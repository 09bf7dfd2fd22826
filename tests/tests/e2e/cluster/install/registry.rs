//! `cargo xtask install --registry`, with a real registry.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::SETTLING;

use super::{POOL, User, fixtures};

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn installs_and_upgrades_through_a_registry() -> Result<()> {
        let user = User::start(2).await?;
        let install =
            format!("cargo xtask install --registry $REGISTRY --pool {POOL} --set datapath.enabled=true");

        for (command, message) in [
            (format!("PATH=/nonexistent; {install}"), "helm is not in the PATH"),
            (install.replace(POOL, "192.0.2.200-240"), "Write a range in full"),
            (install.replace(POOL, "192.0.2.0/24"), "192.0.2.11 of node n1"),
            // Nothing listens in a new network namespace.
            (
                format!("wrapper='unshare --net'; {install}"),
                "cannot reach the container registry",
            ),
            (format!("{install} --set logFormat=xml"), "logFormat"),
            (format!("{install} --ssh admin"), "cannot be used with"),
            ("cargo xtask install".to_owned(), "Add `--ssh USER`"),
        ] {
            user.is_refused(&command, message)?;
        }
        user.is_not_installed()?;

        let printed = user.run(&install)?;
        ensure!(printed.contains("kubectl expose"), "{printed}");
        start_side_loaded_speaker(&user).await?;
        user.serve().await?;
        user.wait_datapath("Direct").await?;
        user.is_refused(&install.replace(".240", ".210"), "the pool home exists")?;
        side_loaded_speaker_ran_from_its_own_image(&user).await?;

        // Another run keeps the pool and the values.
        let upgrade = "cargo xtask install --registry ${REGISTRY/127.0.0.1/localhost} --pull-from $REGISTRY";
        user.run(upgrade)?;
        user.run("kubectl annotate service web ferrolb.io/datapath=false")?;
        user.wait_datapath("Disabled").await?;
        user.run(&format!("{upgrade} --set datapath.enabled=false"))?;
        user.wait_datapath("").await?;
        fixtures::wait_served(&user.lab, &user.lab.wait_addresses("web", 1).await?).await
    }
}

/// Imports the control plane VIP's archive into a node that has pulled the same program, and runs it.
async fn start_side_loaded_speaker(user: &User) -> Result<()> {
    let archive = user
        .lab
        .artifacts()
        .speaker()
        .with_file_name("images/ferrolb-speaker.tar");
    user.lab.node("n1")?.load_image(&archive)?;
    user.lab.wait_service_account("default").await?;
    user.lab.kubectl([
        "run",
        "side-loaded",
        concat!(
            "--image=ghcr.io/ferrolb/ferrolb-speaker:",
            env!("CARGO_PKG_VERSION")
        ),
        "--image-pull-policy=Never",
        "--restart=Never",
        r#"--overrides={"spec": {"nodeName": "n1", "hostNetwork": true}}"#,
        "--",
        "--version",
    ])?;
    Ok(())
}

async fn side_loaded_speaker_ran_from_its_own_image(user: &User) -> Result<()> {
    let status = |field: &str| {
        let path = format!("-o=jsonpath={{.status.containerStatuses[*].{field}}}");
        user.lab.kubectl(["get", "pod", "side-loaded", &path])
    };
    eventually(SETTLING, "the side-loaded image runs", async || {
        let state = status("state")?;
        ensure!(state.contains("Completed"), "its state is {state}");
        Ok(())
    })
    .await?;
    // Kubelets before 1.35 run it even if it has the ID of a pulled image.
    let id = status("imageID")?;
    let pulled = user.run("kubectl -n ferrolb-system get pods -o jsonpath={..imageID}")?;
    ensure!(
        !pulled.contains(&id),
        "the side-loaded and the pulled image are both {id}"
    );
    Ok(())
}
