//! Requests between services as lines, for `top` and `flows`.
use super::balancer::supported;
use crate::{client::Client, error::CliResult, text::escape};
use shoal_routes::{Figures, RequestOverview};

/// Asks for the requests of the cluster, or of one service.
pub(super) async fn overview(client: &Client, service: Option<&str>) -> CliResult<RequestOverview> {
    let query = service.map(|name| format!("?service={}", escape(name))).unwrap_or_default();
    supported(client.get(&format!("/shoal/requests{query}")).await)
}

/// Requests a second, the share of errors, median and p99.
pub(super) fn cells(figures: &Figures) -> [String; 4] {
    let errors = match figures.error_share() * 100.0 {
        share if share > 0.0 && share < 0.1 => "<0.1%".to_owned(),
        share => format!("{}%", number(share)),
    };
    [number(figures.rate), errors, latency(figures.median_micros), latency(figures.p99_micros)]
}

/// A rate. Small ones have a decimal.
pub(super) fn number(rate: f64) -> String {
    if rate == 0.0 || rate >= 10.0 { format!("{rate:.0}") } else { format!("{rate:.1}") }
}

/// A time in milliseconds or seconds, or a dash.
pub(super) fn latency(micros: Option<u32>) -> String {
    match micros.map(f64::from) {
        None => "-".to_owned(),
        Some(micros) if micros < 1e6 => format!("{}ms", number(micros / 1e3)),
        Some(micros) => format!("{}s", number(micros / 1e6)),
    }
}

/// What an overview lacks.
pub(super) fn gaps(overview: &RequestOverview) -> Vec<String> {
    let nodes = (!overview.missing_nodes.is_empty()).then(|| {
        let names = overview.missing_nodes.join(", ");
        format!("No requests are reported by {}", names.escape_debug())
    });
    let bound =
        overview.truncated.then(|| "There are more pairs or tasks than can be tracked".into());
    nodes.into_iter().chain(bound).collect()
}
