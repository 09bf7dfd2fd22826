//! The plugin connects as kubectl does: kubeconfig files, flags, credentials and proxies, against a mock API server.

#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod mock;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};

use self::mock::Mock;

/// No output may contain it.
const SECRET: &str = "hunter2";
const CLUSTER: &str = "server: 'https://127.0.0.1:PORT', certificate-authority: ca.crt";
/// Only the mock, as a proxy, can reach this name.
const BEHIND_PROXY: &str = "server: 'https://api.test:6443', certificate-authority: ca.crt";
/// A program that prints a file, and its arguments before the file's name.
const CAT: (&str, &[&str]) = if cfg!(windows) {
    ("cmd", &["/c", "type"])
} else {
    ("/bin/cat", &[])
};

/// A home directory whose `.kube` has the certificates, and a mock.
struct Setup {
    home: PathBuf,
    mock: Mock,
}

impl Setup {
    fn new() -> Self {
        let mock = Mock::start();
        let name = format!("connect-{}-{}", std::process::id(), mock.port);
        // In a cross build for Windows, the directory lacks a drive letter.
        let home = std::path::absolute(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name)).unwrap();
        fs::create_dir_all(home.join(".kube")).unwrap();
        for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/connect/pki")).unwrap() {
            let entry = entry.unwrap();
            fs::copy(entry.path(), home.join(".kube").join(entry.file_name())).unwrap();
        }
        Self { home, mock }
    }

    fn with_port(&self, text: &str) -> String {
        text.replace("PORT", &self.mock.port.to_string())
    }

    fn write(&self, path: &str, text: &str) -> &Self {
        fs::write(self.home.join(path), self.with_port(text)).unwrap();
        self
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.home.join(path)).unwrap()
    }

    /// Writes the default kubeconfig with these fields.
    fn config(&self, cluster: &str, user: &str) -> &Self {
        let text = format!(
            "current-context: m\ncontexts: [{{name: m, context: {{cluster: m, user: u}}}}]\n\
             clusters: [{{name: m, cluster: {{{cluster}}}}}]\nusers: [{{name: u, user: {{{user}}}}}]\n"
        );
        self.write(".kube/config", &text)
    }

    /// Runs `status`, and returns standard error if it fails. A word such as `A=b` or `A=~/b` sets a variable.
    fn run(&self, line: &str) -> Result<(), String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kubectl-ferrolb"));
        command.arg("status").current_dir(&self.home).env_clear();
        command.env("HOME", &self.home).env("USERPROFILE", &self.home);
        // Windows cannot open sockets without it.
        command.envs(std::env::var_os("SystemRoot").map(|it| ("SystemRoot", it)));
        for word in self.with_port(line).split_whitespace() {
            match word.split_once('=').filter(|_| !word.starts_with('-')) {
                Some((name, value)) => match value.strip_prefix("~/") {
                    Some(path) => command.env(name, self.home.join(path)),
                    None => command.env(name, value),
                },
                None => command.arg(word),
            };
        }
        let output = command.output().unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        assert!(
            !stdout.contains(SECRET) && !stderr.contains(SECRET),
            "{stdout}{stderr}"
        );
        // 1 is for problems in the cluster.
        matches!(output.status.code(), Some(0 | 1))
            .then_some(())
            .ok_or(stderr)
    }

    /// Checks that every request has the texts, or lacks those that start with `!`.
    #[track_caller]
    fn sends(&self, line: &str, texts: &[&str]) {
        self.run(line).unwrap();
        let requests = self.mock.take_requests();
        assert!(!requests.is_empty());
        for (request, text) in requests
            .iter()
            .flat_map(|it| texts.iter().map(move |text| (it, text)))
        {
            let is_met = text
                .strip_prefix('!')
                .map_or(request.contains(text), |text| !request.contains(text));
            assert!(is_met, "expected {text:?} in:\n{request}");
        }
    }

    #[track_caller]
    fn fails(&self, line: &str, text: &str) {
        let error = self.run(line).unwrap_err();
        assert!(error.contains(&self.with_port(text)), "{error}");
        assert_eq!(self.mock.take_requests(), [""; 0]);
    }
}

impl Drop for Setup {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.home).unwrap();
    }
}

#[test]
fn presents_an_x509_v1_certificate() {
    let setup = Setup::new();
    let presented = ["TLS with certificate"];
    setup
        .config(CLUSTER, "client-certificate: v1.crt, client-key: v1.key")
        .sends("", &presented);
    let [certificate, key] =
        ["v1.crt", "server.key"].map(|it| BASE64_STANDARD.encode(setup.read(&format!(".kube/{it}"))));
    setup.config(
        CLUSTER,
        &format!("client-certificate-data: {certificate}, client-key-data: {key}"),
    );
    setup.fails("", "the client-key does not belong to the client-certificate");
    setup.sends("--client-key .kube/v1.key", &presented);
    setup
        .config(CLUSTER, "")
        .fails("--client-certificate .kube/v1.crt", "the client-key is missing");
    setup.sends(
        "--client-certificate .kube/v1.crt --client-key .kube/v1.key",
        &presented,
    );
}

#[test]
fn merges_a_list_of_files() {
    let setup = Setup::new();
    setup.config(CLUSTER, "token: last").write("empty", "");
    let first = "current-context: ''\nclusters: null\ncontexts: [{name: partial, context: {namespace: a}}]\n\
                 users: [{name: u, user: {token: old, token: first, tokenFile: '', client-certificate-data: ''}}]";
    let utf16 = format!("\u{feff}{}", first.replace('\n', "\r\n"));
    let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(setup.home.join("first"), utf16).unwrap();
    let list = std::env::join_paths(["absent", "", "empty", "first", ".kube/config", "first"]).unwrap();
    let list = format!("KUBECONFIG={}", list.display());
    setup.sends(&list, &["Bearer first"]);
    setup.sends(&format!("{list} --kubeconfig .kube/config"), &["Bearer last"]);
    setup.sends("KUBECONFIG=", &["Bearer last"]);
    let blanks = std::env::join_paths(["", ""]).unwrap();
    setup.sends(&format!("KUBECONFIG={}", blanks.display()), &["Bearer last"]);
    setup.fails("--kubeconfig absent", "cannot read the kubeconfig absent");
    setup.fails("KUBECONFIG=absent", "no kubeconfig has a current context");
}

#[test]
fn flags_select_and_override_entries() {
    let setup = Setup::new();
    let config = "current-context: m\ncontexts: [{name: m, context: {cluster: gone, user: u}}]\n\
                  clusters: [{name: b, cluster: {server: 'https://127.0.0.1:PORT', certificate-authority: ca.crt}}]\n\
                  users: [{name: u, user: {tokenFile: token, as: x, as-groups: [old]}}, {name: v, user: {username: a}}]";
    setup
        .write(".kube/config", config)
        .write(".kube/token", "stored\n");
    setup.fails("", "no server for context \"m\"");
    setup.sends(
        "--cluster b",
        &["Bearer stored\n", "impersonate-user: x", "impersonate-group: old"],
    );
    setup.sends("--cluster b --token given --request-timeout=0", &["Bearer given"]);
    setup.sends(
        "--cluster b --user v --password b --request-timeout=25",
        &["Basic YTpi", "!impersonate"],
    );
    let impersonated = ["user: me", "uid: 7", "group: g1", "group: g2", "!group: old"];
    setup.sends(
        "--cluster b --as me --as-uid 7 --as-group g1 --as-group g2",
        &impersonated,
    );
    setup.fails("--cluster b --user v --as-group g", "Add --as");
    setup.fails("--cluster b --user w", "no user \"w\". It has: u, v");
    setup.fails("--cluster c", "no cluster \"c\"");
    setup.fails("--context c", "no context \"c\"");
    let alone =
        "KUBECONFIG=absent -s https://127.0.0.1:PORT/prefix --certificate-authority .kube/ca.crt --token t";
    setup.sends(alone, &["GET /prefix/api", "Bearer t"]);
    setup.sends(
        "--server 127.0.0.1:PORT",
        &["!TLS", "!authorization", "impersonate-user: x"],
    );
}

#[test]
fn verifies_the_server_unless_told_not_to() {
    let setup = Setup::new();
    setup.config(&format!("{CLUSTER}, tls-server-name: other.test"), "");
    setup.fails("", "not valid for name \"other.test\"");
    setup.fails("--insecure-skip-tls-verify=false", "not valid for name");
    setup.sends("--insecure-skip-tls-verify", &["TLS"]);
    setup.sends("--tls-server-name api.test", &["TLS"]);
    setup.sends("--server https://127.0.0.1:PORT", &["TLS"]);
    setup
        .config(
            "server: 'https://127.0.0.1:PORT', insecure-skip-tls-verify: true",
            "",
        )
        .sends("", &["TLS"]);
    setup.fails("--certificate-authority .kube/v1.crt", "UnknownIssuer");
    setup.fails("--certificate-authority .kube/v1.key", "not a PEM certificate");
}

#[test]
fn connects_through_proxies() {
    let setup = Setup::new();
    let tunnel = "CONNECT api.test:6443 HTTP/1.1";
    setup.config(BEHIND_PROXY, "token: t");
    // The login is `me` and `a@b`.
    let login = "Proxy-Authorization: Basic bWU6YUBi\n\nTLS";
    setup.sends(
        "HTTPS_PROXY=http://me:a%40b@127.0.0.1:PORT NO_PROXY=127.0.0.1",
        &[tunnel, login, "Bearer t"],
    );
    setup.sends("https_proxy=127.0.0.1:PORT", &[tunnel]);
    setup.sends(
        "HTTPS_PROXY=https://127.0.0.1:PORT",
        &["TLS anonymous\nCONNECT", "\n\nTLS"],
    );
    setup.fails(
        "HTTPS_PROXY=ftp://me:hunter2@127.0.0.1:PORT",
        "HTTPS_PROXY is not an http, https or socks5 URL",
    );
    let wrong_name = "HTTPS_PROXY=http://me:hunter2@127.0.0.1:PORT --tls-server-name other.test";
    setup.fails(wrong_name, "(through the proxy 127.0.0.1:PORT)");
    setup.config(
        &format!("{BEHIND_PROXY}, proxy-url: 'socks5://me:pw@127.0.0.1:PORT'"),
        "",
    );
    setup.sends("NO_PROXY=*", &["SOCKS me pw api.test:6443\nTLS"]);
    setup.config(CLUSTER, "").sends(
        "HTTPS_PROXY=http://127.0.0.1:PORT NO_PROXY=127.0.0.1",
        &["!CONNECT"],
    );
}

#[cfg(unix)]
#[test]
fn runs_a_credential_plugin_once() {
    use serde_json::{Value, json};

    let setup = Setup::new();
    let script = "echo \"$GREETING $KUBERNETES_EXEC_INFO\" >> runs; /bin/cat credential; exit $STATUS";
    let exec = "exec: {apiVersion: client.authentication.k8s.io/v1, command: /bin/sh, args: [login, hunter2], \
                env: [{name: GREETING, value: hello}], interactiveMode: IfAvailable, provideClusterInfo: true}";
    setup.config(CLUSTER, exec).write("login", script);
    let prints = |status: Value| {
        fs::write(
            setup.home.join("credential"),
            json!({"status": status}).to_string(),
        )
        .unwrap();
        &setup
    };
    prints(json!({"token": "t", "expirationTimestamp": "2120-01-01T00:00:00Z"})).sends("", &["Bearer t"]);
    let runs = setup.read("runs");
    assert_eq!(runs.lines().count(), 1);
    for text in [
        "hello {",
        r#""interactive":false"#,
        r#""server":"https://127.0.0.1"#,
    ] {
        assert!(runs.contains(text), "{runs}");
    }
    let (certificate, key) = (setup.read(".kube/v1.crt"), setup.read(".kube/v1.key"));
    prints(json!({"clientCertificateData": certificate, "clientKeyData": key}));
    setup.sends("", &["TLS with certificate"]);
    setup.sends("--token given", &["TLS anonymous", "Bearer given"]);
    assert_eq!(setup.read("runs").lines().count(), 2);

    prints(json!({"token": SECRET})).fails("STATUS=3", "/bin/sh failed with exit status: 3");
    prints(json!(SECRET)).fails("", "did not print an ExecCredential");
    setup
        .config(
            CLUSTER,
            "exec: {command: ./absent, installHint: \"Install\\nit\"}",
        )
        .fails("", "(Install it)");
}

#[cfg(windows)]
#[test]
fn finds_a_batch_file_without_its_extension() {
    let setup = Setup::new();
    setup
        .write(".kube/login.cmd", "@type credential\r\n")
        .write("credential", r#"{"status": {"token": "t"}}"#);
    setup
        .config(CLUSTER, "exec: {command: ./login}")
        .sends("", &["Bearer t"]);
    setup
        .config(CLUSTER, "exec: {command: login}")
        .sends("PATH=~/.kube", &["Bearer t"]);
    setup.fails("PATH=.kube", "cannot start the credential plugin login");
}

#[cfg(windows)]
#[test]
fn uses_the_first_home_directory_that_has_a_kubeconfig() {
    let setup = Setup::new();
    setup.config(CLUSTER, "token: t");
    setup.sends("HOME=~/absent", &["Bearer t"]);
    setup.sends("USERPROFILE=~/absent", &["Bearer t"]);
}

#[test]
fn sends_credentials_over_http_only_if_the_kubeconfig_says_so() {
    let setup = Setup::new();
    setup
        .config("server: 'http://127.0.0.1:PORT'", "token: t")
        .sends("", &["!TLS", "Bearer t"]);
    setup.sends("--server http://127.0.0.1:PORT", &["!authorization"]);
    setup
        .config("server: '127.0.0.1:PORT'", "token: t")
        .sends("", &["!authorization"]);
}

#[test]
fn gets_a_token_from_the_gcp_auth_provider() {
    let setup = Setup::new();
    let gcp = |config: &str| {
        setup.config(
            CLUSTER,
            &format!("auth-provider: {{name: gcp, config: {{{config}}}}}"),
        )
    };
    gcp("access-token: stored, expiry: '2120-01-01T00:00:00Z'").sends("", &["Bearer stored"]);
    let expired = "access-token: stored, expiry: '2020-01-01T00:00:00Z', \
                   token-key: '{.credential.token}', expiry-key: '{.credential.expiry}'";
    setup.write(
        "printed",
        r#"{"credential": {"token": "fresh", "expiry": "2120-01-01T00:00:00Z"}}"#,
    );
    let (cat, args) = (CAT.0, CAT.1.join(" "));
    let prints = |file: &str| gcp(&format!("{expired}, cmd-path: {cat}, cmd-args: {args} {file}"));
    prints("printed").sends("", &["Bearer fresh"]);
    prints(SECRET).fails("", "the gcp auth-provider gave no token");
    setup.sends("--token given", &["Bearer given"]);
}

#[test]
fn accepts_unusual_combinations_of_credentials() {
    let setup = Setup::new();
    let (cat, args) = (CAT.0, [CAT.1, &["credential"]].concat());
    let exec = format!("exec: {{command: {cat}, args: {args:?}, interactiveMode: Always}}");
    let both = format!("client-certificate: v1.crt, client-key: v1.key, {exec}");
    // The credential plugin fails until its file exists.
    setup
        .config(CLUSTER, &both)
        .sends("", &["TLS with certificate", "!authorization"]);
    setup.write(
        "credential",
        r#"{"status": {"token": "e", "clientCertificateData": "without a key"}}"#,
    );
    setup.sends("", &["TLS with certificate", "Bearer e"]);
    setup.sends("--client-certificate .kube/v1.crt", &["!authorization"]);
    setup
        .config(CLUSTER, &format!("username: a, {exec}"))
        .sends("", &["Bearer e"]);
    setup
        .config(CLUSTER, "username: a, password: b, token: t")
        .sends("", &["Basic YTpi"]);
    setup.sends("--token given", &["Bearer given"]);
    setup
        .write(".kube/empty", "")
        .config(CLUSTER, "token: t, tokenFile: empty")
        .sends("", &["Bearer t"]);
    setup
        .config(CLUSTER, "client-certificate: v1.key, client-key: v1.crt")
        .sends("", &["TLS with certificate"]);
}

#[test]
fn applies_the_debug_variables_of_kube() {
    let setup = Setup::new();
    let variables = "KUBE_RS_DEBUG_OVERRIDE_URL=https://127.0.0.1:PORT/prefix \
                     KUBE_RS_DEBUG_IMPERSONATE_USER=me KUBE_RS_DEBUG_IMPERSONATE_GROUP=g1,g2";
    setup.config(CLUSTER, "").sends(
        variables,
        &["GET /prefix/api", "user: me", "group: g1", "group: g2"],
    );
    setup.sends(&format!("{variables} --context m"), &["!prefix", "!impersonate"]);
}

#[cfg(target_os = "linux")]
#[test]
fn uses_http_proxy_only_if_a_direct_connection_fails() {
    let setup = Setup::new();
    let proxy = "HTTP_PROXY=http://127.0.0.1:PORT";
    // Only the resolver reads these as 127.0.0.1 and 127.0.0.2, so they are not exempt from the proxy.
    setup
        .config("server: 'http://127.1:PORT'", "")
        .sends(proxy, &["!CONNECT"]);
    setup
        .config("server: 'http://127.2:PORT'", "")
        .sends(proxy, &["CONNECT 127.2:"]);
}

#[cfg(all(target_os = "linux", target_feature = "crt-static"))]
#[test]
fn static_binary_resolves_names_with_getent() {
    let setup = Setup::new();
    // `getent ahosts NAME` runs the script `ahosts`.
    std::os::unix::fs::symlink("/bin/sh", setup.home.join("getent")).unwrap();
    setup.config("server: 'http://localhost:PORT'", "");
    setup
        .write("ahosts", "exit 2")
        .fails("PATH=.", "cannot resolve the name localhost");
    setup.sends("PATH=absent", &["host: localhost"]);
    setup.write(
        "ahosts",
        "echo '127.0.0.1       STREAM name'; echo '127.0.0.1       DGRAM'",
    );
    setup.sends("PATH=. --server http://api.test:PORT", &["host: api.test"]);
}

#[test]
fn errors_do_not_quote_secrets() {
    let setup = Setup::new();
    setup
        .config(CLUSTER, "token: hunter2, as-groups: hunter2")
        .fails("", "config: line 4 is not valid");
    setup
        .config(CLUSTER, "token: \"hunter2\\nmore\"")
        .fails("", "the token contains a line break");
    setup.config(CLUSTER, "client-certificate: v1.crt, client-key-data: hunter2");
    setup.fails("", "client-key-data is not base64");
}
