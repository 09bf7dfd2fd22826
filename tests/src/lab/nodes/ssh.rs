//! Debian's sshd and sudo on every pod node, and an `ssh` that reaches them from the client on the LAN.
//!
//! Each sshd sees its node's network and `/run`. Its accounts and programs exist only in overlays that it mounts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use crate::lab::process::{Launch, Process};
use crate::lab::{Lab, eventually, netns};

/// The password of the account `careful`.
pub const SUDO_PASSWORD: &str = "it's $ecret";

/// `root` and three accounts accept the key: `admin` may use sudo, `careful` with a password, and `guest` not at all.
const SERVER: &str = r#"
hostname "$NAME"
for directory in etc usr var; do
    mkdir -p "$NODE/ssh/$directory" "$NODE/ssh/$directory.work" "$PACKAGES/$directory"
    mount -t overlay lab /$directory \
        -o "lowerdir=$PACKAGES/$directory:/$directory,upperdir=$NODE/ssh/$directory,workdir=$NODE/ssh/$directory.work"
done
mkdir -p /etc/ssh
cp "$KEYS/host" "$KEYS/user.pub" /etc/ssh
ln -sf "$CTR" /usr/bin/ctr
mount --bind "$NODE/run" /run
mkdir -p /run/sshd
echo "127.0.0.1 localhost $NAME" > /etc/hosts
for user in sshd admin careful guest; do
    id $user >/dev/null 2>&1 || useradd --no-log-init --home-dir / --shell /bin/sh --password '*' $user
done
printf 'root:%s\ncareful:%s\n' "$PASSWORD" "$PASSWORD" | chpasswd
printf '%s\n' 'Defaults secure_path=/usr/sbin:/usr/bin' 'admin ALL=NOPASSWD: ALL' 'careful ALL=ALL' > /etc/sudoers
echo 'A banner, as many machines have.' > /etc/ssh/banner
exec /usr/sbin/sshd -D -e -f /dev/null -h /etc/ssh/host -o AuthorizedKeysFile=/etc/ssh/user.pub \
    -o Banner=/etc/ssh/banner -o StrictModes=no -o PasswordAuthentication=no -o PidFile=none
"#;

/// Running servers. Dropping it stops them.
#[derive(Debug)]
pub struct Ssh {
    /// A directory for the PATH with `ssh`. Its `config` replaces `~/.ssh/config`.
    pub directory: PathBuf,
    _servers: Vec<Process>,
}

impl Lab {
    /// Starts sshd on every node.
    pub async fn start_ssh(&self) -> Result<Ssh> {
        let (home, directory) = (&self.home, self.home.path("ssh"));
        fs::create_dir_all(&directory)?;
        for key in ["host", "user"] {
            let mut keygen = Command::new("ssh-keygen");
            netns::run(
                keygen
                    .args(["-q", "-t", "ed25519", "-N", "", "-f"])
                    .arg(directory.join(key)),
            )?;
        }
        let host_key = fs::read_to_string(directory.join("host.pub"))?;
        fs::write(directory.join("known_hosts"), format!("* {host_key}"))?;
        let at = directory.display();
        fs::write(
            directory.join("config"),
            format!(
                "Host *\nIdentityFile {at}/user\nIdentitiesOnly yes\nUserKnownHostsFile {at}/known_hosts\n"
            ),
        )?;
        let (program, client) = (directory.join("ssh"), self.client_host()?.netns().path());
        let script = format!("#!/bin/sh\nexec nsenter --net={client:?} /usr/bin/ssh -F {at}/config \"$@\"\n");
        fs::write(&program, script)?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;

        let mut servers = Vec::new();
        for node in &self.nodes {
            let server = Launch::new(format!("sshd-{}", node.name()), &node.netns()?, "unshare")
                .args(["--mount", "--uts", "sh", "-ec", SERVER])
                .env("NAME", node.name())
                .env("NODE", home.path("node").join(node.name()))
                .env("KEYS", &directory)
                .env("PACKAGES", fs::canonicalize(self.artifacts.ssh_server())?)
                .env("CTR", self.artifacts.containerd().join("ctr"))
                .env("PASSWORD", SUDO_PASSWORD)
                .start(home)?;
            let login = format!("admin@{}", node.lan().ipv4());
            eventually(Duration::from_secs(30), "sshd accepts the key", async || {
                server.check_running()?;
                netns::run(Command::new("sh").arg(&program).args([&login, "true"]))
            })
            .await?;
            servers.push(server);
        }
        Ok(Ssh {
            directory,
            _servers: servers,
        })
    }
}
