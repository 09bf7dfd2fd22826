//! Writes images as OCI archives. They are reproducible: they contain no timestamp, user name or host name.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::packaging::arch::Arch;
use crate::packaging::digest::digest;

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";

/// A single-layer image for one architecture.
pub(crate) struct Image {
    pub(crate) arch: Arch,
    /// The source of each executable, by its path below the image's root.
    pub(crate) files: Vec<(String, PathBuf)>,
    /// The execution parameters, such as `Entrypoint` and `User`.
    pub(crate) config: Value,
}

/// Writes one image per architecture under a name, and returns the archive's bytes.
pub(crate) fn write(reference: &str, images: &[Image], path: &Path) -> Result<Vec<u8>> {
    let bytes = build(reference, images)?;
    if !fs::read(path).is_ok_and(|present| present == bytes) {
        // Renamed into place, because a running lab may be importing the archive.
        let draft = path.with_extension("new");
        fs::write(&draft, &bytes)
            .and_then(|()| fs::rename(&draft, path))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(bytes)
}

fn build(reference: &str, images: &[Image]) -> Result<Vec<u8>> {
    let mut layout = Layout::default();
    let mut manifests = Vec::new();
    for image in images {
        let mut files = Vec::new();
        for (name, source) in &image.files {
            let bytes = fs::read(source).with_context(|| format!("cannot read {}", source.display()))?;
            files.push((name.clone(), bytes));
        }
        let layer = layout.add_blob(LAYER, tar(files, 0o755)?);
        let architecture = image.arch.to_string();
        let config = json!({
            "architecture": architecture,
            "os": "linux",
            "config": image.config,
            "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", layer.digest)]},
        });
        let config = layout.add_blob(CONFIG, config.to_string().into());
        if images.len() == 1 {
            // Without the containerd image store, `docker load` reads only this file.
            let docker =
                json!([{"Config": config.path(), "RepoTags": [reference], "Layers": [layer.path()]}]);
            layout.add("manifest.json", &docker);
        }
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": config.descriptor(None),
            "layers": [layer.descriptor(None)],
        });
        let manifest = layout.add_blob(MANIFEST, manifest.to_string().into());
        let platform = json!({"os": "linux", "architecture": architecture});
        manifests.push(manifest.descriptor(Some(("platform", platform))));
    }
    let root = layout.add_blob(INDEX, index(&manifests).to_string().into());
    let names =
        json!({"io.containerd.image.name": reference, "org.opencontainers.image.ref.name": reference});
    layout.add(
        "index.json",
        &index(&[root.descriptor(Some(("annotations", names)))]),
    );
    layout.add("oci-layout", &json!({"imageLayoutVersion": "1.0.0"}));
    tar(layout.0, 0o644)
}

fn index(manifests: &[Value]) -> Value {
    json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests})
}

fn tar(files: impl IntoIterator<Item = (String, Vec<u8>)>, mode: u32) -> Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        let mut header = tar::Header::new_ustar();
        header.set_mode(mode);
        header.set_size(bytes.len() as u64);
        header.set_mtime(0);
        header.set_uid(0);
        header.set_gid(0);
        archive
            .append_data(&mut header, &name, bytes.as_slice())
            .with_context(|| format!("cannot add {name} to the archive"))?;
    }
    Ok(archive.into_inner()?)
}

/// The files of an archive, by path.
#[derive(Default)]
struct Layout(BTreeMap<String, Vec<u8>>);

impl Layout {
    fn add(&mut self, path: &str, content: &Value) {
        self.0.insert(path.to_owned(), content.to_string().into());
    }

    fn add_blob(&mut self, media_type: &'static str, bytes: Vec<u8>) -> Blob {
        let blob = Blob {
            media_type,
            digest: digest(&bytes),
            size: bytes.len(),
        };
        self.0.insert(blob.path(), bytes);
        blob
    }
}

struct Blob {
    media_type: &'static str,
    digest: String,
    size: usize,
}

impl Blob {
    fn path(&self) -> String {
        format!("blobs/sha256/{}", self.digest)
    }

    fn descriptor(&self, extra: Option<(&str, Value)>) -> Value {
        let fields = [
            ("mediaType", json!(self.media_type)),
            ("digest", json!(format!("sha256:{}", self.digest))),
            ("size", json!(self.size)),
        ];
        fields.into_iter().chain(extra).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn unpack(archive: &[u8]) -> BTreeMap<String, Vec<u8>> {
        let mut files = BTreeMap::new();
        for entry in tar::Archive::new(archive).entries().unwrap() {
            let (mut entry, mut content) = (entry.unwrap(), Vec::new());
            assert_eq!(entry.header().mtime().unwrap(), 0);
            entry.read_to_end(&mut content).unwrap();
            files.insert(entry.path().unwrap().display().to_string(), content);
        }
        files
    }

    #[test]
    fn oci_index_and_docker_manifest_lead_to_the_same_image() {
        let image = Image {
            arch: Arch::Arm64,
            files: vec![("program".into(), "Cargo.toml".into())],
            config: json!({"User": "65534:65534"}),
        };
        let files = unpack(&build("example.org/program:1", &[image]).unwrap());
        let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap();
        let blob = |descriptor: &Value| {
            let name = descriptor["digest"].as_str().unwrap().replace(':', "/");
            let bytes = &files[&format!("blobs/{name}")];
            assert_eq!(name, format!("sha256/{}", digest(bytes)));
            assert_eq!(descriptor["size"], bytes.len());
            bytes
        };
        let index = parse(blob(&parse(&files["index.json"])["manifests"][0]));
        assert_eq!(index["manifests"][0]["platform"]["architecture"], "arm64");
        let manifest = parse(blob(&index["manifests"][0]));
        let (config, layer) = (blob(&manifest["config"]), blob(&manifest["layers"][0]));
        assert_eq!(parse(config)["config"]["User"], "65534:65534");
        assert_eq!(
            parse(config)["rootfs"]["diff_ids"][0],
            manifest["layers"][0]["digest"]
        );
        assert_eq!(unpack(layer)["program"], fs::read("Cargo.toml").unwrap());

        let docker = &parse(&files["manifest.json"])[0];
        assert_eq!(docker["RepoTags"][0], "example.org/program:1");
        assert_eq!(&files[docker["Config"].as_str().unwrap()], config);
        assert_eq!(&files[docker["Layers"][0].as_str().unwrap()], layer);
    }
}
