//! Chooses the proxy for an API server, by the rules of Go's HTTP client and therefore of kubectl.

use std::fmt;
use std::net::IpAddr;

use anyhow::{Context, Result};
use http::Uri;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;

pub(super) struct Proxy {
    pub(super) is_socks: bool,
    /// Where to connect. The scheme is `https` if the proxy speaks TLS, and otherwise `http`.
    pub(super) address: Uri,
    /// User name and password.
    pub(super) login: Option<(String, String)>,
}

impl Proxy {
    /// The proxy for a server, if any. The cluster's `proxy-url` always applies, whereas the environment variables
    /// do not apply to loopback addresses.
    pub(super) fn choose(
        server: &Uri,
        proxy_url: Option<&str>,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>> {
        let variable = |name: &str| {
            let spellings = [name.to_owned(), name.to_lowercase()];
            spellings
                .iter()
                .find_map(|name| environment(name).filter(|value| !value.is_empty()))
        };
        let name = if server.scheme_str() == Some("https") {
            "HTTPS_PROXY"
        } else {
            "HTTP_PROXY"
        };
        let (source, url) = match (proxy_url, variable(name)) {
            (Some(url), _) => ("the cluster's proxy-url", url.to_owned()),
            (None, Some(url)) if !is_exempt(server, &variable("NO_PROXY").unwrap_or_default()) => (name, url),
            (None, _) => return Ok(None),
        };
        // The error does not quote the URL, which may contain a password.
        let invalid = || format!("{source} is not an http, https or socks5 URL such as http://proxy:3128");
        Self::parse(&url).map(Some).with_context(invalid)
    }

    fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (is_socks, scheme, default_port) = match scheme.to_lowercase().as_str() {
            "http" => (false, "http", 80),
            "https" => (false, "https", 443),
            "socks5" | "socks5h" => (true, "http", 1080),
            _ => return None,
        };
        let (login, rest) = rest
            .rsplit_once('@')
            .map_or((None, rest), |(login, rest)| (Some(login), rest));
        let url: Uri = format!("{scheme}://{rest}").parse().ok()?;
        let port = url.port_u16().unwrap_or(default_port);
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let login = login.map(|login| login.split_once(':').unwrap_or((login, "")));
        Some(Self {
            is_socks,
            address: format!("{scheme}://{}:{port}", url.host()?).parse().ok()?,
            login: login.map(|(name, password)| (decode(name), decode(password))),
        })
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address
            .authority()
            .map_or(Ok(()), |authority| authority.fmt(f))
    }
}

pub(super) fn port(server: &Uri) -> u16 {
    let default = if server.scheme_str() == Some("https") {
        443
    } else {
        80
    };
    server.port_u16().unwrap_or(default)
}

/// Whether the server is reached without the proxy. Each entry of `no_proxy` is `*`, a CIDR, or an address or
/// domain with an optional port.
fn is_exempt(server: &Uri, no_proxy: &str) -> bool {
    let host = server.host().unwrap_or_default().to_lowercase();
    let address_of = |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    let address = address_of(&host);
    let matches_host = |pattern: &str| match pattern.strip_prefix("*.").or(pattern.strip_prefix('.')) {
        _ if address.is_some() => address_of(pattern) == address,
        Some(domain) => host.ends_with(&format!(".{domain}")),
        None => host == pattern || host.ends_with(&format!(".{pattern}")),
    };
    let suffix = format!(":{}", port(server));
    let matches = |entry: &str| match entry.parse::<IpNet>() {
        Ok(subnet) => address.is_some_and(|address| subnet.contains(&address)),
        Err(_) => {
            entry == "*" || matches_host(entry) || entry.strip_suffix(&suffix).is_some_and(matches_host)
        }
    };
    let no_proxy = no_proxy.to_lowercase();
    let mut entries = no_proxy
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty());
    host == "localhost" || address.is_some_and(|address| address.is_loopback()) || entries.any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_matches_addresses_subnets_domains_and_ports() {
        for (host, exempting, others) in [
            (
                "192.0.2.1:6443",
                "* 192.0.2.1 192.0.2.1:6443 192.0.2.0/24",
                "192.0.2.1:443 .2.1 2.1 198.18.0.0/15 ::/0",
            ),
            (
                "[2001:db8::1]:6443",
                "2001:db8:0::1 [2001:db8::1]:6443 2001:db8::/32",
                "2001:db8::2 [2001:db8::1]:1",
            ),
            (
                "API.lan.test",
                "api.lan.test LAN.test .lan.test *.test lan.test:443",
                ".api.lan.test an.test lan.test:1",
            ),
        ] {
            let server = format!("https://{host}").parse().unwrap();
            for entry in exempting.split(' ') {
                assert!(is_exempt(&server, &format!("other, {entry} ,")), "{host} {entry}");
            }
            assert!(!is_exempt(&server, &others.replace(' ', ",")), "{host}");
        }
    }

    #[test]
    fn prefers_proxy_url_and_then_the_variable_of_the_scheme() {
        let variables = [
            ("HTTPS_PROXY", ""),
            ("https_proxy", "a:1"),
            ("HTTP_PROXY", "b"),
            ("no_proxy", "lan.test"),
        ];
        let choose = |server: &str, proxy_url| {
            let environment = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
            let chosen = Proxy::choose(&server.parse().unwrap(), proxy_url, environment).unwrap();
            chosen.map(|it| it.to_string()).unwrap_or_default()
        };
        assert_eq!(choose("https://api.test", None), "a:1");
        assert_eq!(choose("http://api.test", None), "b:80");
        for direct in [
            "https://lan.test",
            "https://localhost",
            "https://127.0.0.2",
            "https://[::1]",
        ] {
            assert_eq!(choose(direct, None), "");
            assert_eq!(choose(direct, Some("socks5://me:secret@c")), "c:1080");
        }
    }
}
