//! What Traefik's service has besides Traefik's settings: names, ports, guards, a place. Pure.
use super::{
    file_provider::GENERATED_DEFAULT,
    neighbours::{Cluster, container, options},
    plan::Plan,
};
use crate::text::{at, list, number};
use serde_json::Value;
use shoal_model::{
    ALLOW_CLIENTS, DENY_CLIENTS, PUBLISH_ADDRESSES_LABEL, PortAddresses, PublishedPort,
};
use shoal_routes::is_alias;
use std::collections::BTreeSet;

const TCP: u8 = 6;
/// Variables of Go's runtime that count for a manager if its daemon has them.
const OF_THE_DAEMON: [&str; 5] =
    ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR"];

pub(super) fn take_over(plan: &mut Plan, service: &Value, cluster: &Cluster) {
    names(plan, service, cluster);
    ports(plan, service);
    labels(plan, service);
    surroundings(plan, service);
}

fn names(plan: &mut Plan, service: &Value, cluster: &Cluster) {
    let own =
        ["/Spec/Name", "/Spec/TaskTemplate/ContainerSpec/Hostname"].map(|key| at(service, key));
    for (attachment, network) in cluster.networks_of(service) {
        let on = at(network, "/Name");
        if at(network, "/Driver") != "overlay" {
            plan.notes
                .push(format!("the proxy has neither an address nor a name on the network {on}"));
            continue;
        }
        let aliases = list(attachment, "/Aliases").iter().filter_map(Value::as_str);
        let all = aliases.chain(own).filter(|name| !name.is_empty());
        let all =
            BTreeSet::from_iter(all.map(|name| name.trim_end_matches('.').to_ascii_lowercase()));
        let (kept, lost): (Vec<_>, Vec<_>) = all.into_iter().partition(|name| is_alias(name));
        plan.notes.extend(lost.iter().map(|name| format!("{name} cannot be an alias on {on}")));
        plan.settings.aliases.insert(on.to_owned(), kept);
        if network["Internal"] == true {
            plan.notes.push(format!(
                "{on} is internal: a container there that calls the proxy by an alias needs a \
                 second network that is not"
            ));
        }
    }
    if plan.settings.aliases.is_empty() {
        return;
    }
    plan.notes.push(
        "the aliases lead to a node once the service is removed: restart callers that keep an \
         address, and let lists of allowed clients have the nodes' addresses for them"
            .to_owned(),
    );
    plan.notes.extend(plan.moved_ports.iter().map(|(name, old, new)| match new {
        Some(new) => format!("containers that call port {old} of an alias must call {new}"),
        None => format!(
            "containers that call port {old} of an alias need `shoal http enable --entry-point \
             {name}={old}`, which opens it on the nodes"
        ),
    }));
}

fn ports(plan: &mut Plan, service: &Value) {
    let published = list(service, "/Endpoint/Ports");
    let label = service["Spec"]["Labels"][PUBLISH_ADDRESSES_LABEL].as_str();
    let bound: PortAddresses = label.and_then(|label| label.parse().ok()).unwrap_or_default();
    for port in published {
        let [published, target] =
            ["/PublishedPort", "/TargetPort"].map(|key| number(port, key).try_into().unwrap_or(0));
        // A port whose number was assigned is requested as 0.
        let requests =
            [published, 0].map(|published| PublishedPort { protocol: TCP, published, target });
        let protocol = at(port, "/Protocol");
        let mut points = plan.settings.entry_points.values();
        if protocol != "tcp" || !points.any(|point| point.port == published) {
            plan.notes
                .push(format!("port {published}/{protocol} closes when the service is removed"));
        } else if requests.into_iter().any(|request| bound.at(request).is_some()) {
            plan.stops.push(format!(
                "port {published} is published at some addresses, and would be open at all: close \
                 it in the nodes' firewalls"
            ));
        }
    }
    let constraints = list(service, "/Spec/TaskTemplate/Placement/Constraints");
    let is_everywhere = constraints.is_empty() && service["Spec"]["Mode"]["Global"].is_object();
    let is_by_host = published.iter().any(|port| at(port, "/PublishMode") == "host");
    if is_by_host && !is_everywhere && plan.settings.node_label.is_none() {
        plan.notes.push(
            "Traefik's ports are open only where its placement puts it, and the proxy's on all \
             nodes: --node-label selects some"
                .to_owned(),
        );
    }
}

fn labels(plan: &mut Plan, service: &Value) {
    let options = options(service);
    let remedy = "give the entry points an ipAllowList, or use the nodes' firewalls";
    if !options.clients.is_open() {
        plan.stops.push(format!(
            "{ALLOW_CLIENTS} and {DENY_CLIENTS} of the service do not apply to the proxy: {remedy}"
        ));
    }
    if options.allow_from.is_some() {
        plan.stops.push(format!("the policy of the service does not apply to the proxy: {remedy}"));
    }
    let mut labels = service["Spec"]["Labels"].as_object().into_iter().flatten();
    if labels.any(|(key, _)| key.to_ascii_lowercase().contains(".defaultgeneratedcert.")) {
        plan.notes.push(GENERATED_DEFAULT.to_owned());
    }
}

/// How Traefik has found and trusted other servers.
fn surroundings(plan: &mut Plan, service: &Value) {
    let spec = container(service);
    let texts = |key| list(spec, key).iter().filter_map(Value::as_str);
    let mut note = |found: Vec<&str>, what: &str| {
        if !found.is_empty() {
            plan.notes.push(format!("{}: {what}", found.join(", ")));
        }
    };
    let variables = || texts("/Env").filter_map(|variable| variable.split('=').next());
    let of_daemon = variables().filter(|name| OF_THE_DAEMON.contains(&&*name.to_ascii_uppercase()));
    note(
        of_daemon.collect(),
        "certificate orders use the environment variables of the managers' daemons: set them there",
    );
    let of_lego = variables().filter(|name| {
        name.starts_with("LEGO_") && *name != "LEGO_CA_CERTIFICATES" || *name == "GODEBUG"
    });
    note(of_lego.collect(), "these variables have no counterpart");
    note(
        texts("/Hosts").collect(),
        "the proxy has no extra hosts: specify such servers by address",
    );
    let dns = texts("/DNSConfig/Nameservers").chain(texts("/DNSConfig/Search"));
    note(dns.collect(), "the nodes' DNS is used, and for orders a resolver's --name-server");
    let places = [("/Mounts", "/Target"), ("/Configs", "/File/Name"), ("/Secrets", "/File/Name")];
    let paths = places.iter().flat_map(|(all, key)| list(spec, all).iter().map(|one| at(one, key)));
    let roots = paths.filter(|path| path.starts_with("/etc/ssl/cert"));
    note(roots.collect(), "only the nodes' CAs are trusted, and for orders a resolver's --ca-root");
}
