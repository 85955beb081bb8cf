//! The settings that all HTTP clients for servers outside the cluster share.

use reqwest::{Client, ClientBuilder, redirect::Policy};
use rustls::ClientConfig;
use std::net::IpAddr;

/// Starts a client for `host`. It follows no redirects, which could take credentials to another
/// server. As in Go, it uses the environment's proxies unless the host [is local](is_local).
pub fn client_builder(host: &str, tls: ClientConfig) -> ClientBuilder {
    let builder = Client::builder().tls_backend_preconfigured(tls).redirect(Policy::none());
    if is_local(host) { builder.no_proxy() } else { builder }
}

/// Whether the host of a URL is `localhost` or a loopback address.
pub fn is_local(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}
