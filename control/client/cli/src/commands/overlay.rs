//! `overlay ls` and `overlay check`: the overlay paths between the nodes.
use super::balancer::supported;
use crate::{
    args::{Output, OverlayCommand},
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{pretty, size},
};
use shoal_model::{Overlay, OverlayPeer};

pub(crate) async fn run(client: &Client, command: OverlayCommand) -> CliResult<()> {
    let (path, output, checks) = match command {
        OverlayCommand::Ls { output } => ("/shoal/overlay", output, false),
        OverlayCommand::Check { all: true, output } => return check_all(client, output).await,
        OverlayCommand::Check { output, .. } => ("/shoal/overlay?survey=1", output, true),
    };
    let overlay: Overlay = supported(client.get(path).await)?;
    match output {
        Output::Json => println!("{}", pretty(&overlay)),
        Output::Text if checks => print!("{}{}", text(&overlay), without_lane(&overlay)),
        Output::Text => print!("{}", text(&overlay)),
    }
    let failing = overlay.peers.iter().filter(|peer| !peer.problems.is_empty()).count();
    if !checks || failing == 0 {
        return Ok(());
    }
    let (all, from) = (overlay.peers.len(), &overlay.node);
    Err(CliError::usage(format!(
        "the overlay paths from {from} to {failing} of {all} nodes have problems"
    )))
}

async fn check_all(client: &Client, output: Output) -> CliResult<()> {
    let nodes: Vec<Overlay> = supported(client.get("/shoal/overlay?all=1").await)?;
    let paths = || nodes.iter().flat_map(|from| from.peers.iter().map(move |to| (&from.node, to)));
    let failing = paths().filter(|(_, to)| !to.problems.is_empty()).count();
    let unresponsive = nodes.iter().filter(|node| !node.error.is_empty()).count();
    match output {
        Output::Json => println!("{}", pretty(&nodes)),
        Output::Text => {
            for node in nodes.iter().filter(|node| !node.error.is_empty()) {
                println!("{}: its paths could not be probed: {}", node.node, node.error);
            }
            nodes.iter().filter_map(plain_peers).for_each(|line| print!("{line}"));
            nodes.iter().for_each(|node| print!("{}{}", obstacles(node), loads(node)));
            for (from, to) in paths() {
                to.problems.iter().for_each(|problem| println!("{from} to {}: {problem}", to.node));
            }
            nodes.iter().for_each(|node| print!("{}", without_lane(node)));
        }
    }
    let (all, count) = (paths().count(), nodes.len());
    if failing + unresponsive > 0 {
        let text = format!(
            "{failing} of {all} overlay paths have problems, and {unresponsive} of {count} nodes \
             did not respond"
        );
        return Err(CliError::usage(text));
    }
    if output == Output::Text {
        println!("all {all} overlay paths between {count} nodes are healthy");
    }
    Ok(())
}

fn text(overlay: &Overlay) -> String {
    if overlay.peers.is_empty() {
        return format!(
            "{} has no overlay peers yet: it shares no network with another node\n",
            overlay.node
        );
    }
    let mut table = Table::new(&[
        "NODE",
        "ENDPOINT",
        "HANDSHAKE",
        "ROUND TRIP",
        "LOSS",
        "MTU",
        "RECEIVED",
        "SENT",
        "PATH",
    ]);
    overlay.peers.iter().for_each(|peer| table.row(row(peer)));
    let mut out = table.render();
    if overlay.overloaded {
        out.push_str(&format!("{} is overloaded, so probes may be late or lost\n", overlay.node));
    }
    out.extend(plain_peers(overlay));
    out.push_str(&obstacles(overlay));
    out.push_str(&loads(overlay));
    for peer in &overlay.peers {
        peer.problems
            .iter()
            .for_each(|problem| out.push_str(&format!("{}: {problem}\n", peer.node)));
    }
    out
}

/// A line for each path that could be better.
fn obstacles(overlay: &Overlay) -> String {
    let line = |peer: &OverlayPeer| {
        format!("{} to {}: {}\n", overlay.node, peer.node, peer.path_summary())
    };
    overlay.peers.iter().filter(|peer| !peer.obstacle.is_empty()).map(line).collect()
}

/// A line for each distant path that has carried traffic.
fn loads(overlay: &Overlay) -> String {
    let line = |peer: &OverlayPeer| {
        let milliseconds = peer.loaded_round_trip_seconds? * 1e3;
        let rate = match peer.rate_bytes_per_second {
            Some(bytes) => format!("about {:.1} Mbit/s", bytes * 8e-6),
            None => "rate unknown".to_owned(),
        };
        let state = if peer.shaped { ", shaped" } else { "" };
        Some(format!(
            "{} to {}: {rate}, round trip {milliseconds:.0}ms under load{state}\n",
            overlay.node, peer.node
        ))
    };
    overlay.peers.iter().filter_map(line).collect()
}

/// A line with the peers to which a node sends without encryption.
fn plain_peers(overlay: &Overlay) -> Option<String> {
    let plain = overlay.peers.iter().filter(|peer| peer.plain).map(|peer| peer.node.as_str());
    let plain = Vec::from_iter(plain).join(", ");
    (!plain.is_empty())
        .then(|| format!("{} to {plain}: plain, in a trusted subnet\n", overlay.node))
}

fn row(peer: &OverlayPeer) -> Vec<String> {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let traffic = |total: u64, rate: f64| {
        let rate = size(rate as i64);
        format!("{} ({rate}/s)", size(i64::try_from(total).unwrap_or(i64::MAX)))
    };
    vec![
        peer.node.clone(),
        or_dash(peer.endpoint.map(|endpoint| endpoint.to_string())),
        or_dash(peer.handshake_seconds.map(|age| format!("{age:.0}s ago"))),
        or_dash(peer.round_trip_seconds.map(|time| format!("{:.2}ms", time * 1e3))),
        or_dash(peer.loss.map(|loss| format!("{:.0}%", loss * 100.0))),
        or_dash(peer.mtu.map(|mtu| mtu.to_string())),
        traffic(peer.received_bytes, peer.received_bytes_per_second),
        traffic(peer.sent_bytes, peer.sent_bytes_per_second),
        peer.path_label(),
    ]
}

/// A line for each reason why short packets to some peers are not encrypted in eBPF.
fn without_lane(overlay: &Overlay) -> String {
    const REASONS: [(&str, &str); 5] = [
        ("off", "the sender has --overlay-without-lane, or uses the kernel's WireGuard"),
        ("unsupported", "the sender needs Linux 6.6"),
        ("peer-lacks", "the receiver has it off, or has an earlier Shoal or kernel"),
        ("blocked", "a host's NAT, IPsec, routes or firewall would not apply to it, or drop it"),
        ("full", "one of the nodes has too many busy peers"),
    ];
    let line = |(state, reason): (&str, &str)| {
        let peers = overlay.peers.iter().filter(|peer| peer.lane == state && !peer.plain);
        let (from, to) = (&overlay.node, Vec::from_iter(peers.map(|peer| &*peer.node)).join(", "));
        (!to.is_empty())
            .then(|| format!("{from} to {to}: no eBPF fast path for small packets: {reason}\n"))
    };
    REASONS.into_iter().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_distant_paths_get_a_line_with_their_rate_and_delay() {
        let peers = serde_json::json!([
            {"Node": "near", "RoundTripSeconds": 0.0002},
            {"Node": "free", "LoadedRoundTripSeconds": 0.0301},
            {"Node": "full", "LoadedRoundTripSeconds": 0.034, "RateBytesPerSecond": 2.5e6, "Shaped": true},
        ]);
        let peers = serde_json::from_value(peers).unwrap();
        assert_eq!(
            loads(&Overlay { node: "home".to_owned(), peers, ..Overlay::default() }),
            "home to free: rate unknown, round trip 30ms under load\n\
             home to full: about 20.0 Mbit/s, round trip 34ms under load, shaped\n"
        );
    }
}
