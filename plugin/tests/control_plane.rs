//! `kubectl ferrolb control-plane` without a cluster: its output, its key file and its errors.

#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

const KEY: &str = "ferrolb-control-plane.key";

/// An empty working directory.
struct Directory(PathBuf);

impl Directory {
    fn new(name: &str) -> Self {
        let name = format!("control-plane-{name}-{}", std::process::id());
        // In a cross build for Windows, the directory lacks a drive letter.
        let path = std::path::absolute(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name)).unwrap();
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    /// Checks the exit code, and returns standard output and standard error.
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> [String; 2] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kubectl-ferrolb"));
        command.arg("control-plane").args(line.split_whitespace());
        command.current_dir(&self.0).env_clear();
        command.env("KUBECONFIG", self.0.join("kubeconfig"));
        command.envs(std::env::var_os("SystemRoot").map(|it| ("SystemRoot", it)));
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap())
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.join(name)).unwrap()
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).unwrap();
    }
}

#[test]
fn creates_a_private_key_once_and_keeps_it_out_of_the_static_pod() {
    let directory = Directory::new("key");
    let [manifest, steps] = directory.run("--address 192.0.2.10", 0);
    let key = directory.read(KEY);
    assert!(steps.starts_with("Created"), "{steps}");
    assert!(!manifest.contains(key.trim()) && !steps.contains(key.trim()));
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        assert_eq!(fs::metadata(directory.0.join(KEY)).unwrap().mode() & 0o777, 0o600);
    }
    let [again, steps] = directory.run("--address 192.0.2.10 -n kube-system", 0);
    assert!(steps.starts_with("Kept"), "{steps}");
    assert_eq!((again, directory.read(KEY)), (manifest, key.clone()));
    directory.run("--address 192.0.2.10 --key-file other", 0);
    assert_ne!(directory.read("other"), key);
}

#[test]
fn yaml_and_json_have_the_same_objects() {
    let directory = Directory::new("formats");
    let both = |line: &str| {
        let [yaml, _] = directory.run(line, 0);
        let [text, _] = directory.run(&format!("{line} -o json"), 0);
        let documents: Vec<Value> = serde_saphyr::from_multiple(&yaml).unwrap();
        (documents, serde_json::from_str::<Value>(&text).unwrap())
    };
    let image = format!("registry.example/speaker@sha256:{}", "0".repeat(64));
    let (documents, pod) = both(&format!("--address 2001:db8:: --interface *:#{{ --image {image}"));
    assert_eq!(pod["spec"]["containers"][0]["image"], image);
    assert_eq!(documents, [pod]);
    let (documents, list) = both("--address 192.0.2.10 --daemonset");
    assert_eq!(list["items"], json!(documents));
    assert_eq!(
        documents[0]["data"]["key"],
        BASE64_STANDARD.encode(directory.read(KEY))
    );
    let kinds: Vec<_> = documents.iter().map(|object| &object["kind"]).collect();
    assert_eq!(kinds, ["Secret", "DaemonSet", "ServiceAccount"]);
}

#[test]
fn a_takeover_that_would_cut_off_the_kubeconfig_is_refused() {
    let directory = Directory::new("endpoint");
    let take_over = "--address 192.0.2.10 --take-over";
    let use_server = |server: &str| {
        let kubeconfig = json!({
            "current-context": "admin",
            "contexts": [{"name": "admin", "context": {"cluster": "home"}}],
            "clusters": [{"name": "home", "cluster": {"server": server}}],
        });
        fs::write(directory.0.join("kubeconfig"), kubeconfig.to_string()).unwrap();
    };
    use_server("https://192.0.2.10:8443");
    let [manifest, error] = directory.run(take_over, 2);
    for text in [
        "cluster \"home\"",
        "server https://192.0.2.10:8443,",
        "--endpoint-port 8443",
    ] {
        assert!(error.contains(text), "{error}");
    }
    assert!(manifest.is_empty() && !directory.0.join(KEY).exists());
    for line in [
        &format!("{take_over} --endpoint-port 8443"),
        "--address 192.0.2.10",
    ] {
        let [_, steps] = directory.run(line, 0);
        assert!(!steps.contains("Warning"), "{steps}");
    }

    use_server("https://api.example.org:8443");
    let [_, steps] = directory.run(take_over, 2);
    assert!(steps.contains("If api.example.org resolves"), "{steps}");
    fs::remove_file(directory.0.join("kubeconfig")).unwrap();
    let [_, steps] = directory.run(take_over, 0);
    assert!(steps.contains("not checked"), "{steps}");
}

#[test]
fn a_bad_flag_is_named_and_nothing_is_written() {
    let directory = Directory::new("flags");
    for (line, text) in [
        ("", "--address"),
        ("--address 192.0.2.10/24", "without a prefix length"),
        ("--address 127.0.0.1", "not a host address"),
        ("--address 192.0.2.10,192.0.2.11", "at most one IPv4"),
        (
            "--address 192.0.2.10 --seed n1.example.org",
            "a node's IP address",
        ),
        (
            "--address 192.0.2.10 --seed 192.0.2.10",
            "both --address and --seed",
        ),
        ("--address 192.0.2.10 --interface eth/0", "such as eth0"),
        ("--address 192.0.2.10 --api-server-port 0", "from 1 to 65535"),
        ("--address 192.0.2.10 --host-port 0", "from 1 to 65535"),
        (
            "--address 192.0.2.10 --endpoint-port 8443 --host-port 8443",
            "8443 is both",
        ),
        ("--address 192.0.2.10 --failover-profile slow", "relaxed"),
        ("--address 192.0.2.10 -n lb", "--namespace \"lb\""),
        ("--address 192.0.2.10 --image=", "image reference"),
        (
            "--address 192.0.2.10 --key-file missing/key",
            "cannot create the key file",
        ),
        ("--address 192.0.2.10 --key-file .", "cannot use the key file"),
    ] {
        let [manifest, error] = directory.run(line, 2);
        assert!(manifest.is_empty() && error.contains(text), "{line}: {error}");
        assert_eq!(fs::read_dir(&directory.0).unwrap().count(), 0, "{line}");
    }
}

#[test]
fn a_bad_key_is_neither_replaced_nor_shown() {
    let directory = Directory::new("bad-key");
    for (key, text) in [
        (String::new(), "holds no secret"),
        ("hunter2\n".to_owned(), "has 7 characters"),
        ("hunter2".repeat(1000), "more than 4096 bytes"),
    ] {
        fs::write(directory.0.join(KEY), &key).unwrap();
        let [manifest, error] = directory.run("--address 192.0.2.10 --daemonset", 2);
        assert!(error.contains(KEY) && error.contains(text), "{error}");
        assert!(manifest.is_empty() && !error.contains("hunter2"), "{error}");
        assert_eq!(directory.read(KEY), key);
    }
}
