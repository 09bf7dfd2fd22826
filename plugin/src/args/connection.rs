//! kubectl's connection flags.

use std::path::PathBuf;
use std::time::Duration;

use secrecy::SecretString;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Connection options")]
pub(crate) struct Connection {
    /// Path to the kubeconfig file
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Name of the kubeconfig context
    #[arg(long, global = true)]
    pub(crate) context: Option<String>,
    /// Namespace of the Service, or of MetalLB
    #[arg(short, long, global = true)]
    pub(crate) namespace: Option<String>,
    /// Time limit for each API request; 0 for none
    #[arg(long, global = true, value_name = "DURATION", default_value = "30s", value_parser = request_timeout)]
    pub(crate) request_timeout: Duration,
    /// Name of the kubeconfig cluster
    #[arg(long, global = true)]
    pub(crate) cluster: Option<String>,
    /// URL of the API server
    #[arg(short, long, global = true, value_name = "URL")]
    pub(crate) server: Option<String>,
    /// Certificates that the server's must be signed by
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) certificate_authority: Option<PathBuf>,
    /// Name that the server's certificate must have, instead of the URL's host
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) tls_server_name: Option<String>,
    /// Do not verify the server's certificate
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", hide_possible_values = true)]
    pub(crate) insecure_skip_tls_verify: Option<bool>,
    /// Name of the kubeconfig user
    #[arg(long, global = true)]
    pub(crate) user: Option<String>,
    /// Bearer token
    #[arg(long, global = true, allow_hyphen_values = true)]
    pub(crate) token: Option<SecretString>,
    /// Client certificate
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) client_certificate: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) client_key: Option<PathBuf>,
    /// User name for basic authentication
    #[arg(long, global = true)]
    pub(crate) username: Option<String>,
    /// Password for basic authentication
    #[arg(long, global = true, allow_hyphen_values = true)]
    pub(crate) password: Option<SecretString>,
    /// User to impersonate
    #[arg(long = "as", global = true, value_name = "USER")]
    pub(crate) as_user: Option<String>,
    /// Group to impersonate; may be repeated
    #[arg(long, global = true, value_name = "GROUP")]
    pub(crate) as_group: Vec<String>,
    /// UID to impersonate
    #[arg(long, global = true, value_name = "UID")]
    pub(crate) as_uid: Option<String>,
}

/// As in kubectl, a number without a unit is in seconds.
fn request_timeout(text: &str) -> Result<Duration, String> {
    let parsed = text.parse::<kube::core::Duration>().ok();
    let with_unit = parsed
        .filter(|duration| !duration.is_negative())
        .map(Duration::from);
    match text.parse().ok().map(Duration::from_secs).or(with_unit) {
        Some(Duration::ZERO) => Ok(Duration::MAX),
        Some(limit) => Ok(limit),
        None => Err("use a duration such as 30s or 2m, or 0 for no limit".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::Args;

    #[test]
    fn reads_timeouts_as_kubectl_does() {
        assert_eq!(request_timeout("5"), Ok(Duration::from_secs(5)));
        assert_eq!(request_timeout("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(request_timeout("0"), Ok(Duration::MAX));
        assert_eq!(request_timeout("0s"), Ok(Duration::MAX));
        assert!(
            ["-5", "-5s", "1.5", "soon"]
                .iter()
                .all(|it| request_timeout(it).is_err())
        );
    }

    #[test]
    fn debug_output_has_no_secrets() {
        let args = Args::parse_from(["ferrolb", "status", "--token=hunter2", "--password=hunter2"]);
        assert!(args.connection.token.is_some() && !format!("{args:?}").contains("hunter2"));
    }
}
