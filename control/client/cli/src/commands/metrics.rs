//! `metrics`.
use crate::{
    args::{MetricsCommand, MetricsConfig},
    client::Client,
    commands::balancer::supported,
    endpoint::PORTS,
    error::{CliError, CliResult},
    text::at,
};
use hyper::http::uri::Authority;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};

const TARGETS: &str = "/shoal/metrics/targets";

pub(super) async fn run(client: &Client, command: MetricsCommand) -> CliResult<()> {
    let MetricsCommand::Config(args) = command;
    // Fails on a worker, as Prometheus would.
    supported(client.get::<Value>(TARGETS).await)?;
    let host = match args.address.as_deref().or(client.host().strip_prefix("tcp://")) {
        Some(host) => host.trim_end_matches('/').to_owned(),
        None => at(&client.get::<Value>("/info").await?, "/Swarm/NodeAddr").to_owned(),
    };
    let [plain_port, tls_port] = PORTS;
    let address = with_port(&host, if args.plain { plain_port } else { tls_port })?;
    print!("{}", configuration(&address, &args));
    Ok(())
}

fn with_port(host: &str, default: u16) -> CliResult<String> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, default).to_string());
    }
    let parsed = host.parse::<Authority>().ok();
    match parsed.filter(|parsed| !parsed.host().is_empty() && !host.contains('@')) {
        Some(parsed) if parsed.port().is_some() => Ok(host.to_owned()),
        Some(parsed) if parsed.host() == host => Ok(format!("{host}:{default}")),
        _ => Err(CliError::usage(format!("{host:?} is not an address such as node1:{default}"))),
    }
}

/// Values are quoted as JSON, which is valid YAML.
fn configuration(address: &str, args: &MetricsConfig) -> String {
    let scheme = if args.plain { "http" } else { "https" };
    let url = json!(format!("{scheme}://{address}{TARGETS}"));
    let for_scrapes = credentials(args, "    ");
    let for_discovery = credentials(args, "        ");
    format!(
        "\
scrape_configs:
  - job_name: shoal
    scheme: {scheme}
    scrape_interval: 15s{for_scrapes}
    http_sd_configs:
      - url: {url}
        refresh_interval: 15s{for_discovery}
    metric_relabel_configs:
      # Keeps a task from forging Shoal's own metrics.
      - source_labels: [shoal_target, __name__]
        regex: task;shoal_.*
        action: drop
"
    )
}

/// `Bearer` is the documented default, but Prometheus 2.42 does not apply it to discovery.
fn credentials(args: &MetricsConfig, indent: &str) -> String {
    if args.plain {
        return String::new();
    }
    let token = json!(args.token_file);
    let ca = json!(args.ca_file);
    format!(
        "\n{indent}authorization: {{ type: Bearer, credentials_file: {token} }}\
         \n{indent}tls_config: {{ ca_file: {ca} }}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_gets_the_default_port_and_is_not_a_url() {
        for (given, full) in
            [("a", "a:7"), ("a:1", "a:1"), ("::1", "[::1]:7"), ("[::1]", "[::1]:7")]
        {
            assert_eq!(with_port(given, 7).unwrap(), full);
        }
        for given in ["", ":1", "https://a", "a:b", "a:70000", "u@a:1", "a b"] {
            assert!(with_port(given, 7).is_err(), "{given}");
        }
    }
}
