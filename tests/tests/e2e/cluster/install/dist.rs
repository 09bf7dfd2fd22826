//! `cargo xtask dist`: each file of a release is installed the way a user would.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::{chart, manual};
use serde_json::Value;

use super::{POOL, User};
use crate::cluster::fixtures;

const DOWNLOAD_URL: &str = "https://example.org/ferrolb";

/// Writes the headers of a Mach-O and a PE executable, which `dist` checks.
const WRITE_PLUGINS: &str = r"mkdir plugins
    printf '\xcf\xfa\xed\xfe\x0c\x00\x00\x01' > plugins/kubectl-ferrolb-darwin-arm64
    printf 'MZ%58s\x40\x00\x00\x00PE\x00\x00\x64\x86' '' > plugins/kubectl-ferrolb-windows-amd64.exe";

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_release_installs_from_its_chart_and_from_its_manifest() -> Result<()> {
        let user = User::start(1).await?;
        let dist = "cargo xtask dist --output . --registry $REGISTRY";
        let pools = "--set 'addressPools[0].name=a,addressPools[0].addresses[0]=192.0.2.200'";
        user.is_refused(&format!("{dist} {pools}"), "addressPools: ")?;
        user.is_refused(&format!("{dist} --plugins $ARCH"), "unexpected file")?;
        user.is_refused(&format!("{dist} --download-url example.org"), "HTTPS URL")?;
        user.run("test ! -e ferrolb.yaml")?;
        user.run(&format!("{dist}/unpushed --arch $ARCH"))?;
        assert_eq!(krew_platforms(&user)?.len(), 1);
        let archive_digest = "sha256sum kubectl-ferrolb-linux-$ARCH.tar.gz";
        let first_digest = user.run(archive_digest)?;
        user.run("./kubectl-ferrolb-linux-$ARCH --help | grep explain")?;
        for name in ["controller", "speaker"] {
            user.lab
                .node("n1")?
                .load_image(&user.lab.home().path(&format!("user/ferrolb-{name}.tar")))?;
        }
        user.run("kubectl apply -f ferrolb.yaml")?;
        fixtures::wait_rolled_out(&user.lab, "daemonset/ferrolb-speaker")?;
        user.lab.create_pool("home", &[POOL]).await?;
        user.serve().await?;
        user.run("kubectl delete service web; kubectl delete -f ferrolb.yaml --cascade=foreground")?;

        // The node must pick its own platform, because the other one's programs are empty files.
        let empty = "for arch in amd64 arm64; do mkdir -p $arch; for name in $ARCH/*; do \
                     [ $arch = $ARCH ] || touch $arch/${name#*/}; done; done";
        user.run(WRITE_PLUGINS)?;
        let image = format!("$REGISTRY/ferrolb-speaker:{}", env!("CARGO_PKG_VERSION"));
        user.is_refused(&format!("{dist} --plugins plugins"), "FERROLB_RELEASED_IMAGE=")?;
        user.run(&format!("for file in plugins/*; do echo {image} >> $file; done"))?;
        user.run(&format!(
            "{empty}; {dist} --push --plugins plugins --download-url {DOWNLOAD_URL}/"
        ))?;
        user.run(
            "sha256sum --check SHA256SUMS
        diff <(ls -d ferrolb* kubectl-ferrolb* | sort) <(cut -c 67- SHA256SUMS | sort)",
        )?;
        assert_eq!(user.run(archive_digest)?, first_digest);
        check_plugin_archives(&user)?;
        let index: Value = user
            .run(&format!(
                "skopeo inspect --raw --tls-verify=false docker://{image}"
            ))?
            .parse()?;
        let platforms = [0, 1].map(|n| &index["manifests"][n]["platform"]["architecture"]);
        assert_eq!(platforms, ["amd64", "arm64"]);
        user.run(
            "helm install ferrolb ./ferrolb-*.tgz -n ferrolb-system --create-namespace --wait \
             --set datapath.enabled=true",
        )?;
        user.lab.create_pool("home", &[POOL]).await?;
        user.serve().await?;
        user.wait_datapath("Direct").await?;
        documented_uninstall_leaves_nothing(&user)
    }
}

fn documented_uninstall_leaves_nothing(user: &User) -> Result<()> {
    let [uninstall, clear_status, delete_rest] = manual::commands("installation.md", "Uninstall")?;
    let service = || user.run("kubectl get service web -o yaml");
    user.run(&uninstall)?;
    let pods = user.run("kubectl -n ferrolb-system get pods -o name")?;
    ensure!(!pods.contains("pod/"), "pods still run: {pods}");
    let kept = service()?;
    ensure!(kept.contains("ingress:"), "the address is gone: {kept}");
    user.run(&clear_status)?;
    user.run(&delete_rest)?;
    let cleared = service()?;
    ensure!(
        !cleared.contains("ingress:") && !cleared.contains("ferrolb.io/"),
        "the Service was not cleared: {cleared}"
    );
    user.is_not_installed()
}

/// The `platforms` of the krew manifest, by `OS-ARCH`.
fn krew_platforms(user: &User) -> Result<BTreeMap<String, Value>> {
    let text = fs::read_to_string(user.lab.home().path("user/ferrolb-krew.yaml"))?;
    let manifest: Value = serde_saphyr::from_str(&text)?;
    ensure!(string(&manifest, "/metadata/name")? == "ferrolb", "{text}");
    ensure!(
        string(&manifest, "/spec/version")? == concat!("v", env!("CARGO_PKG_VERSION")),
        "{text}"
    );
    let mut platforms = BTreeMap::new();
    for platform in array(&manifest, "/spec/platforms")? {
        let os = string(platform, "/selector/matchLabels/os")?;
        let arch = string(platform, "/selector/matchLabels/arch")?;
        platforms.insert(format!("{os}-{arch}"), platform.clone());
    }
    Ok(platforms)
}

/// Follows krew's steps: verifies the archive, unpacks it, moves `files` into the store and links `bin`.
/// The link is `krew/NAME/bin/kubectl-ferrolb`.
fn install_like_krew(user: &User, name: &str, platform: &Value) -> Result<()> {
    let archive = format!("kubectl-ferrolb-{name}.tar.gz");
    ensure!(
        string(platform, "/uri")? == format!("{DOWNLOAD_URL}/{archive}"),
        "{platform}"
    );
    let (sha256, bin) = (string(platform, "/sha256")?, string(platform, "/bin")?);
    let mut moves = Vec::new();
    for file in array(platform, "/files")? {
        let (from, to) = (string(file, "/from")?, string(file, "/to")?);
        moves.push(format!("mv unpacked/{from} store/{to}"));
    }
    let (moves, license) = (moves.join("; "), chart::source().join("LICENSE"));
    user.run(&format!(
        "echo '{sha256}  {archive}' | sha256sum --check
        mkdir -p krew/{name}; cd krew/{name}; mkdir unpacked store bin
        tar -xzf ../../{archive} -C unpacked
        {moves}
        rmdir unpacked
        cmp store/LICENSE {license:?}
        test -x store/{bin}
        ln -s ../store/{bin} bin/kubectl-ferrolb"
    ))?;
    Ok(())
}

fn string<'a>(value: &'a Value, pointer: &str) -> Result<&'a str> {
    let found = value.pointer(pointer).and_then(Value::as_str);
    found.with_context(|| format!("no string at {pointer} in {value}"))
}

fn array<'a>(value: &'a Value, pointer: &str) -> Result<&'a Vec<Value>> {
    let found = value.pointer(pointer).and_then(Value::as_array);
    found.with_context(|| format!("no array at {pointer} in {value}"))
}

fn check_plugin_archives(user: &User) -> Result<()> {
    let platforms = krew_platforms(user)?;
    let names: Vec<_> = platforms.keys().map(String::as_str).collect();
    ensure!(
        names == ["darwin-arm64", "linux-amd64", "linux-arm64", "windows-amd64"],
        "{names:?}"
    );
    for (name, platform) in &platforms {
        install_like_krew(user, name, platform)?;
    }
    let version = user.run(
        "cmp krew/darwin-arm64/bin/kubectl-ferrolb plugins/kubectl-ferrolb-darwin-arm64
        cmp krew/windows-amd64/store/kubectl-ferrolb.exe plugins/kubectl-ferrolb-windows-amd64.exe
        PATH=$PWD/krew/linux-$ARCH/bin:/usr/bin $(command -v kubectl) ferrolb --version",
    )?;
    ensure!(version.contains(env!("CARGO_PKG_VERSION")), "{version}");
    Ok(())
}
