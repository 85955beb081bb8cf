//! Which nodes run the proxy, and which networks it reaches. A node runs it while it has an attachment with
//! its [`proxy_id`]. Pure.
use shoal_model::{
    AttachmentRequest, Change, ContainerAttachment, Node, Object, State, is_proxy, proxy_id,
};
use shoal_routes::{ALIAS_ON, Settings, split_routed_id};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// What tasks and `network inspect` call it.
const NAME: &str = "shoal-http";
/// How long the proxy still reaches a network without routes, so that requests in progress can end.
pub(super) const LINGER: Duration = Duration::from_secs(60);

fn attachment(node: &Node) -> Option<&ContainerAttachment> {
    node.attachments.iter().find(|at| is_proxy(&at.container))
}

pub(super) fn has_proxy(node: &Node) -> bool {
    attachment(node).is_some()
}

/// Whether the settings want the proxy on this node.
pub(super) fn selects(settings: &Settings, node: &Node) -> bool {
    settings.node_label.as_deref().is_none_or(|label| node.has_label(label))
}

/// Why the managers cannot give a node the proxy.
pub(super) fn obstacle(state: &State, node: &Node) -> Option<String> {
    if state.ingress().is_none() {
        return Some("the cluster has no ingress network".to_owned());
    }
    attachment(node).map(|at| at.err.clone()).filter(|error| !error.is_empty())
}

/// The networks that the proxies reach, each with the time since which no route needs it.
#[derive(Default)]
pub(super) struct Reached(BTreeMap<String, Option<Instant>>);

impl Reached {
    /// Those of the last leader.
    pub(super) fn of(state: &State) -> Reached {
        let all = state.nodes.values().filter_map(attachment).flat_map(|at| &at.reaches);
        Reached(all.map(|network| (network.clone(), None)).collect())
    }

    pub(super) fn update(&mut self, state: &State, needed: &BTreeSet<&String>, now: Instant) {
        self.0.extend(needed.iter().map(|network| ((*network).clone(), None)));
        self.0.retain(|network, since| {
            let is_wanted = needed.contains(network) || now < *since.get_or_insert(now) + LINGER;
            is_wanted && state.network_of_tasks(network).is_some()
        });
    }

    /// The changes of nodes by which they run the proxy as the settings say.
    pub(super) fn changes(&self, state: &State, settings: Option<&Settings>) -> Vec<Change> {
        let by_network = settings.into_iter().flat_map(|settings| &settings.aliases);
        let aliases = Vec::from_iter(by_network.flat_map(|(network, names)| {
            names.iter().map(move |name| format!("{name}{ALIAS_ON}{network}"))
        }));
        let changed = state.nodes.values().filter_map(|node| {
            let is_selected = node.description.is_some()
                && settings.is_some_and(|settings| selects(settings, node));
            let present = attachment(node);
            let wanted = state.ingress().filter(|_| is_selected).map(|ingress| {
                let network_id = ingress.id.clone();
                ContainerAttachment {
                    container: proxy_id(&node.id),
                    name: NAME.to_owned(),
                    requests: vec![AttachmentRequest {
                        network_id,
                        aliases: aliases.clone(),
                        ..AttachmentRequest::default()
                    }],
                    reaches: self.0.keys().cloned().collect(),
                    ..present.cloned().unwrap_or_default()
                }
            });
            (present != wanted.as_ref()).then(|| {
                let mut node = node.clone();
                node.attachments.retain(|at| !is_proxy(&at.container));
                node.attachments.extend(wanted);
                Change::Put(Object::Node(Box::new(node)))
            })
        });
        changed.collect()
    }
}

/// The changes by which nodes ask again for an address that they did not get.
pub(super) fn retries(state: &State) -> Vec<Change> {
    let has_failed = |at: &ContainerAttachment| {
        !at.err.is_empty() && (is_proxy(&at.container) || split_routed_id(&at.container).is_some())
    };
    let failed = state.nodes.values().filter(|node| node.attachments.iter().any(has_failed));
    let again = failed.cloned().map(|mut node| {
        node.attachments.iter_mut().filter(|at| has_failed(at)).for_each(|at| at.err.clear());
        Change::Put(Object::Node(Box::new(node)))
    });
    again.collect()
}
