//! `cargo xtask install --registry`, with a real registry.

use anyhow::{Result, ensure};

use super::{POOL, User, fixtures};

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
    user.serve().await?;
    user.wait_datapath("Direct").await?;
    user.is_refused(&install.replace(".240", ".210"), "the pool home exists")?;

    // Another run keeps the pool and the values.
    let upgrade = "cargo xtask install --registry ${REGISTRY/127.0.0.1/localhost} --pull-from $REGISTRY";
    user.run(upgrade)?;
    user.run("kubectl annotate service web ferrolb.io/datapath=false")?;
    user.wait_datapath("Disabled").await?;
    user.run(&format!("{upgrade} --set datapath.enabled=false"))?;
    user.wait_datapath("").await?;
    fixtures::wait_served(&user.lab, &user.lab.wait_addresses("web", 1).await?).await
}
