//! Checks before a takeover that the kubeconfig's endpoint will still reach an API server.
//!
//! With `--take-over`, FerroLB replaces kube-vip or keepalived as the announcer of the API server's VIP. If the
//! kubeconfig has `https://VIP:8443` but the flags name only port 6443, the takeover could lock the user out.

use std::net::IpAddr;

use anyhow::{Result, bail};

use crate::args::ControlPlane;
use crate::client::Endpoint;

/// Fails if the kubeconfig may reach the VIP on a port that the flags do not name. Returns a warning if the
/// kubeconfig's server is unknown.
pub(super) fn check(flags: &ControlPlane, server: Result<Endpoint>) -> Result<Option<String>> {
    let api_port = flags.api_server_port;
    let Endpoint { origin, url } = match server {
        Ok(server) => server,
        Err(error) => {
            return Ok(Some(format!(
                "the endpoint was not checked: {error:#}. If clients use another port of the address than {api_port}, \
                 pass it as --endpoint-port."
            )));
        }
    };
    let default_port = if url.scheme_str() == Some("http") { 80 } else { 443 };
    let port = url.port_u16().unwrap_or(default_port);
    if port == api_port || flags.endpoint_ports.contains(&port) || flags.host_ports.contains(&port) {
        return Ok(None);
    }
    let host = url.host().unwrap_or_default();
    let server = format!(
        "{origin} has the server {}",
        url.to_string().trim_end_matches('/')
    );
    let problem = format!(
        "port {port} would not lead to the API server after the takeover. Add --endpoint-port {port}, or \
         --api-server-port {port} if the API servers themselves listen there"
    );
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if flags.addresses.contains(&address.to_canonical()) => bail!("{server}, but {problem}"),
        Ok(_) => Ok(None),
        Err(_) => bail!("{server}. If {host} resolves to the address, {problem}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::control_plane::parse;

    #[test]
    fn refuses_only_an_unnamed_port_of_the_address() {
        for (url, more, expected) in [
            ("https://192.0.2.10:6443", "", "accepted"),
            ("https://192.0.2.10:8443", "", "refused"),
            ("https://192.0.2.10", "", "refused"),
            ("https://[2001:DB8:0::10]:8443", "", "refused"),
            ("https://192.0.2.10:6443", " --api-server-port 443", "refused"),
            ("https://192.0.2.10", " --api-server-port 443", "accepted"),
            ("https://192.0.2.10:8443", " --endpoint-port 8443", "accepted"),
            ("https://192.0.2.10:8443", " --host-port 8443", "accepted"),
            ("https://192.0.2.11:8443", "", "accepted"),
            ("https://api.example.org:6443", "", "accepted"),
            ("https://api.example.org:8443", "", "refused"),
        ] {
            let (flags, _) = parse(&format!("--address 192.0.2.10,2001:db8::10{more}"));
            let server = Endpoint {
                origin: String::new(),
                url: url.parse().unwrap(),
            };
            let outcome = match check(&flags, Ok(server)) {
                Ok(None) => "accepted",
                Ok(Some(_)) => "warned",
                Err(_) => "refused",
            };
            assert_eq!(outcome, expected, "{url}{more}");
        }
    }
}
