//! Runs commands on a node with the user's own ssh configuration, and becomes root there.

use std::io::Write;
use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::thread;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::cluster::Node;

/// Nodes are checked in parallel and again after a long build, so ssh must not prompt.
const OPTIONS: [&str; 6] = [
    "-oBatchMode=yes",
    "-oConnectTimeout=10",
    "-oServerAliveInterval=5",
    "-oRequestTTY=no",
    "-oRemoteCommand=none",
    "-oClearAllForwardings=yes",
];

/// Starts the line that a script prints as its result. Login scripts may print other lines.
const RESULT: &str = "ferrolb-result: ";

/// Prints the boot ID and the way to become root.
const IDENTIFY: &str = r#"
if [ "$(id -u)" = 0 ]; then access=root
elif ! command -v sudo >/dev/null; then access=none
elif sudo -k -n true 2>/dev/null; then access=sudo
else access=password; fi
echo "ferrolb-result: $(cat /proc/sys/kernel/random/boot_id) $access"
"#;

/// An account on a host.
pub(super) struct Login {
    /// `None` leaves the choice to the ssh configuration.
    user: Option<String>,
    host: String,
    access: Access,
}

enum Access {
    Root,
    Sudo,
    /// The password is `None` until sudo has accepted one.
    SudoWithPassword(Option<String>),
}

/// Checks the value of `--ssh`.
pub(super) fn parse_user(text: &str) -> Result<String> {
    let is_valid = |c: char| c.is_alphanumeric() || "._-@\\".contains(c);
    // A directory's user names end in a domain.
    let has_host = text
        .split_once('@')
        .is_some_and(|(_, rest)| !rest.contains('.') || rest.parse::<IpAddr>().is_ok());
    ensure!(
        !text.is_empty() && !has_host && !text.starts_with('-') && text.chars().all(is_valid),
        "write only a user name, as in `--ssh admin`. The nodes come from the cluster; ports and keys belong in ~/.ssh/config"
    );
    Ok(text.to_owned())
}

impl Login {
    /// Logs in to the first of `hosts` that is the machine with the node's boot ID.
    pub(super) fn open(user: Option<&str>, hosts: &[&str], node: &Node) -> Result<Self> {
        let mut failures = Vec::new();
        for host in hosts {
            let mut login = Self {
                user: user.map(str::to_owned),
                host: (*host).to_owned(),
                access: Access::Root,
            };
            let identity = login.ssh(&["sh"], &[IDENTIFY.as_bytes()]);
            let identity = identity.map_err(|error| error.to_string()).and_then(|printed| {
                let (boot, access) = result(&printed)
                    .and_then(|line| line.split_once(' '))
                    .ok_or("the account cannot run `sh`")?;
                let is_the_node = node.boot_id.is_empty() || boot == node.boot_id;
                let other = "this is another machine, or the node has just rebooted: its boot ID differs";
                is_the_node.then(|| access.to_owned()).ok_or(other.to_owned())
            });
            login.access = match identity.as_deref() {
                Ok("root") => Access::Root,
                Ok("sudo") => Access::Sudo,
                Ok("password") => Access::SudoWithPassword(None),
                Ok(_) => {
                    bail!("{login} is not root, and sudo is not installed. Install it, or use `--ssh root`")
                }
                Err(cause) => {
                    failures.push((login.to_string(), cause.clone()));
                    continue;
                }
            };
            return Ok(login);
        }
        Err(anyhow!(explain(&node.name, &failures)))
    }

    /// Whether [`Self::try_password`] has to succeed before commands can run as root.
    pub(super) const fn needs_password(&self) -> bool {
        matches!(self.access, Access::SudoWithPassword(None))
    }

    /// Keeps the password if sudo accepts it.
    pub(super) fn try_password(&mut self, password: &str) -> Result<()> {
        self.access = Access::SudoWithPassword(Some(password.to_owned()));
        let accepted = self.run_as_root(&["true"], b"").map(drop);
        accepted.inspect_err(|_| self.access = Access::SudoWithPassword(None))
    }

    /// Runs a command and returns stdout.
    pub(super) fn run_as_root(&self, words: &[&str], input: &[u8]) -> Result<String> {
        // With -k, sudo always reads the password, which would otherwise reach the command.
        let (sudo, password): (&[&str], _) = match &self.access {
            Access::Root => (&[], String::new()),
            Access::Sudo | Access::SudoWithPassword(None) => (&["sudo", "-n"], String::new()),
            Access::SudoWithPassword(Some(password)) => {
                (&["sudo", "-k", "-S", "-p", ""], format!("{password}\n"))
            }
        };
        self.ssh(&[sudo, words].concat(), &[password.as_bytes(), input])
    }

    /// Scripts travel on stdin, because the login shell may quote differently from `sh`.
    fn ssh(&self, words: &[&str], input: &[&[u8]]) -> Result<String> {
        let mut ssh = Command::new("ssh");
        ssh.args(OPTIONS)
            .args(self.user.iter().flat_map(|user| ["-l", user]))
            .args(["--", &self.host, &shlex::try_join(words.iter().copied())?])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut ssh = ssh.spawn().context("cannot start ssh")?;
        let mut stdin = ssh.stdin.take().context("ssh has no stdin")?;
        let done = thread::scope(|scope| {
            // If the command stops reading, its exit status tells why.
            scope.spawn(move || input.iter().try_for_each(|bytes| stdin.write_all(bytes)));
            ssh.wait_with_output()
        })?;
        if !done.status.success() {
            let cause = summarize(&String::from_utf8_lossy(&done.stderr));
            bail!(cause.unwrap_or_else(|| format!("`{}` failed with {}", words.join(" "), done.status)));
        }
        Ok(String::from_utf8_lossy(&done.stdout).into_owned())
    }
}

impl std::fmt::Display for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.user.iter().try_for_each(|user| write!(f, "{user}@"))?;
        f.write_str(&self.host)
    }
}

/// The result of a script, among everything that the session printed.
pub(super) fn result(printed: &str) -> Option<&str> {
    printed.rsplit_once(RESULT)?.1.lines().next()
}

/// The last line of stderr, which follows any banner, without control characters.
fn summarize(stderr: &str) -> Option<String> {
    let line = stderr.lines().rfind(|line| !line.trim().is_empty())?;
    Some(line.trim().replace(char::is_control, " "))
}

/// Lists the failed attempts, and the fix for the one that got furthest.
fn explain(node: &str, failures: &[(String, String)]) -> String {
    let find = |text: &str| failures.iter().find(|(_, cause)| cause.contains(text));
    let fix = if let Some((login, _)) = find("Permission denied").or_else(|| find("authentication failures"))
    {
        format!(
            "The node refuses your key. Check the user name, run `ssh-copy-id {login}`, or unlock the key with `ssh-add`"
        )
    } else if let Some((login, _)) = find("Host key verification failed") {
        format!("Run `ssh {login}` once, and check its host key")
    } else {
        format!(
            "Start the node and its sshd, or add a Host entry with the node's name to ~/.ssh/config. To continue while it \
             is down, add `--skip-node {node}`. If the node is gone for good, delete it with `kubectl delete node`"
        )
    };
    // Few nodes' names resolve, so that is no news after another failure.
    let attempts = (0..)
        .zip(failures)
        .filter(|(index, (_, cause))| *index == 0 || !cause.contains("Could not resolve"))
        .map(|(_, (login, cause))| format!("\n  {login}: {cause}"));
    format!("cannot log in.{}\n  {fix}", String::from_iter(attempts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_name_is_never_an_option_or_a_command() {
        for text in ["pi", "a.b-c_d", "me@corp.example", r"CORP\me"] {
            assert_eq!(parse_user(text).unwrap(), text);
        }
        for text in [
            "",
            "-oProxyCommand=x",
            "a b",
            "a;b",
            "$(id)",
            "pi:22",
            "pi@n1",
            "pi@192.0.2.11",
        ] {
            assert!(parse_user(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ignores_banners_and_the_output_of_login_scripts() {
        assert_eq!(
            result("Welcome\nno newline ferrolb-result: a b\nbye\n"),
            Some("a b")
        );
        assert_eq!(result("Welcome\n"), None);
        assert_eq!(
            summarize("Banner\r\nrefused\x1b[2J\r\n\r\n").unwrap(),
            "refused [2J"
        );
    }

    #[test]
    fn the_fix_is_for_the_attempt_that_got_furthest() {
        let failures = [
            ("pi@192.0.2.11", "Host key verification failed."),
            ("pi@n1", "pi@n1: Permission denied (publickey)."),
        ];
        let failures = failures.map(|(login, cause)| (login.to_owned(), cause.to_owned()));
        assert!(explain("n1", &failures).contains("`ssh-copy-id pi@n1`"));
        assert!(explain("n1", &failures[..1]).contains("`ssh pi@192.0.2.11`"));
        let unreachable = [("pi@192.0.2.11".to_owned(), "No route to host".to_owned())];
        assert!(explain("n1", &unreachable).contains("`--skip-node n1`"));
    }
}
