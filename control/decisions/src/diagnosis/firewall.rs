//! The host's firewall and the published ports. An operator may have closed a port to the world on
//! purpose, so that is only a notice.
use super::finding;
use shoal_labels::TRANSPORT;
use shoal_model::{Fault, Finding, FirewallBypass, FirewallHealth, Severity};

pub(super) fn findings(node: &str, health: &FirewallHealth) -> Vec<Finding> {
    let object = format!("node {node}");
    let closed = health.closed.iter().map(|ports| {
        let what =
            format!("the node's firewall closes the published port {ports} to unknown clients");
        let command = health.program.command_to_open(*ports);
        let remedy = format!("to open it, run on {node}: {command}");
        finding(Severity::Notice, Fault::PortClosed, &object, what, remedy)
    });
    let bypassed = health.bypassed.iter().map(|bypass| {
        let (severity, why, remedy) = match bypass {
            FirewallBypass::NotChosen => (
                Severity::Notice,
                "the node was installed with an earlier version".to_owned(),
                "allow its published ports in the firewall, set \"host-firewall\": true in its \
                 daemon.json and restart the daemon; with false they stay open, without this notice",
            ),
            FirewallBypass::Direct => (
                Severity::Notice,
                format!("ports of services with {TRANSPORT}=direct are forwarded by XDP"),
                "start the daemon without --xdp; with it, only labels and bans keep clients out",
            ),
            FirewallBypass::Failed(error) => (
                Severity::Warning,
                error.clone(),
                "use a kernel with the modules nf_tables, nft_dup_ipv4 and nft_dup_ipv6, or set \
                 \"host-firewall\": false in its daemon.json",
            ),
        };
        let what = format!("published ports are open regardless of the node's firewall: {why}");
        finding(severity, Fault::FirewallBypassed, &object, what, remedy)
    });
    let behind_ipsec = (!health.behind_ipsec.is_empty()).then(|| {
        let subnets =
            Vec::from_iter(health.behind_ipsec.iter().map(ToString::to_string)).join(", ");
        let what = format!(
            "the node's containers and published ports are cut off from {subnets}: their packets \
             would bypass the host's IPsec policy, unencrypted"
        );
        let remedy = "give the tunnel an interface (xfrm or vti) and routes";
        finding(Severity::Notice, Fault::BehindIpsec, &object, what, remedy)
    });
    let kill_switch = health.kill_switch_bypassed.then(|| {
        let what = "the node's firewall limits outgoing connections, as a VPN's kill switch does, \
            but its containers bypass it";
        let remedy = "set \"host-firewall-egress\": true in its daemon.json and restart the \
            daemon; with false they keep bypassing it, without this warning";
        finding(Severity::Warning, Fault::FirewallBypassed, &object, what.to_owned(), remedy)
    });
    let cut_off = health.egress_error.iter().map(|error| {
        let what = format!("the node's containers cannot open connections to other machines: {error}");
        let remedy = "use a kernel with the modules nf_tables, nft_dup_ipv4 and nft_dup_ipv6, or set \
                      \"host-firewall-egress\": false in its daemon.json";
        finding(Severity::Critical, Fault::DataPlaneFailed, &object, what, remedy)
    });
    let full = health.full_conntrack.map(|limit| {
        let what = format!(
            "the host's conntrack table is full with {limit} connections, so its kernel drops new \
             ones, also to published ports"
        );
        let remedy = format!(
            "raise the limit on {node}, for example with the line \
             net.netfilter.nf_conntrack_max={} in a file in /etc/sysctl.d, and apply it",
            limit.saturating_mul(2)
        );
        finding(Severity::Warning, Fault::ConntrackFull, &object, what, remedy)
    });
    let found = closed.chain(bypassed).chain(behind_ipsec).chain(kill_switch);
    found.chain(cut_off).chain(full).collect()
}
