//! What the leader's HTTP requests to outside services have in common.

use std::{net::IpAddr, time::Duration};

use reqwest::{ClientBuilder, Url, redirect};

/// Timeout of looking up a host, connecting and TLS together. Each of the host's addresses gets a share of it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Begins a client for a URL. It uses the proxy in `HTTPS_PROXY`, except for loopback and the hosts in `NO_PROXY`.
pub(crate) fn builder(url: &str) -> ClientBuilder {
    // Fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = ClientBuilder::new().redirect(redirect::Policy::none());
    let builder = builder.dns_resolver(warren_lookup::Resolver).connect_timeout(CONNECT_TIMEOUT);
    if is_loopback(url) { builder.no_proxy() } else { builder }
}

pub(crate) fn is_https(url: &str) -> bool {
    Url::parse(url).is_ok_and(|url| url.scheme() == "https")
}

pub(crate) fn is_loopback(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_on_this_machine_are_recognized() {
        let urls = ["https://LOCALHOST/dir", "https://127.0.0.2:14000", "https://[::1]/", "https://localhost.example"];
        assert_eq!(urls.map(is_loopback), [true, true, true, false]);
    }
}
