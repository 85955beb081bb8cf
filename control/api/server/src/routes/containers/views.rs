//! Collects what the API shows of containers besides the runtime's records.
use crate::{
    context::ApiContext,
    convert::{
        containers::{ContainerView, TASK_LABEL, links},
        node_networks,
    },
    error::ApiError,
};
use serde_json::Value;
use shoal_common::spawn_blocking;
use shoal_containers::{ContainerInfo, ContainerState};
use shoal_network::{Endpoint, PortBinding};
use shoal_standalone::link_leads_to;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

/// Everything but the images' configurations and sizes. Reads nothing from the disk.
pub(in crate::routes) fn without_images(
    ctx: &ApiContext,
    containers: Vec<ContainerInfo>,
) -> Vec<ContainerView> {
    let names = Arc::new(network_names(ctx));
    let link_names = link_names(&containers);
    let view = |info: ContainerInfo| {
        let runs = info.spec.request.is_some() && info.state == ContainerState::Running;
        let endpoint = if runs { ctx.containers.endpoint(&info.id) } else { None };
        let ports = published(ctx, &info, endpoint.as_ref());
        let own_links = link_names.get(&info.id).cloned().unwrap_or_default();
        ContainerView {
            published: if ctx.daemon.has_ipv6 { in_both_families(ports) } else { ports },
            info,
            image: Arc::default(),
            image_is_current: true,
            endpoint,
            link_names: own_links,
            network_names: Arc::clone(&names),
            sizes: None,
        }
    };
    containers.into_iter().map(view).collect()
}

/// Names that containers have as links of others, by the id of the linked container.
fn link_names(containers: &[ContainerInfo]) -> BTreeMap<String, Vec<String>> {
    let mut names: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for container in containers {
        for (other, alias) in links(&container.spec) {
            if let Some(linked) = containers.iter().find(|linked| link_leads_to(other, linked)) {
                let name = format!("/{}/{alias}", container.name);
                names.entry(linked.id.clone()).or_default().push(name);
            }
        }
    }
    names
}

/// The path of a request to a container that is named as the link of another, with its id instead:
/// `/containers/web/db/json`. `None` for all other paths.
pub(crate) fn linked_path(ctx: &ApiContext, path: &str) -> Option<String> {
    let (owner, rest) = path.strip_prefix("/containers/")?.split_once('/')?;
    let (alias, action) = rest.split_once('/')?;
    if alias == "attach" {
        return None; // `attach/ws` of the first container
    }
    let name = format!("/{}/{alias}", ctx.runtime.inspect(owner).ok()?.name);
    let links = link_names(&ctx.runtime.list());
    let (id, _) = links.iter().find(|(_, names)| names.contains(&name))?;
    Some(format!("/containers/{id}/{action}"))
}

/// Names of this node's own networks, by id.
fn network_names(ctx: &ApiContext) -> BTreeMap<String, String> {
    let local = ctx.containers.networks();
    let predefined = node_networks::predefined_ids(&ctx.daemon.id, &local);
    let predefined = predefined.into_iter().map(|(name, id)| (id, name.to_owned()));
    predefined.chain(local.into_iter().map(|network| (network.id, network.name))).collect()
}

/// Ports of this node that are published for a running container.
fn published(
    ctx: &ApiContext,
    container: &ContainerInfo,
    endpoint: Option<&Endpoint>,
) -> Vec<PortBinding> {
    if let Some(endpoint) = endpoint {
        return endpoint.ports.clone();
    }
    let task = container.labels.get(TASK_LABEL);
    let task = task.filter(|_| container.state == ContainerState::Running);
    let Some(task) = task.filter(|_| container.spec.request.is_none()) else { return Vec::new() };
    ctx.balancing.host_ports(task)
}

/// As in Docker, a port on all addresses is shown for each address family.
fn in_both_families(ports: Vec<PortBinding>) -> Vec<PortBinding> {
    let any = |port: &PortBinding| match port.host_ip {
        None => vec![Some(Ipv4Addr::UNSPECIFIED.into()), Some(Ipv6Addr::UNSPECIFIED.into())],
        one => vec![one],
    };
    let each = |port: PortBinding| {
        any(&port).into_iter().map(move |host_ip| PortBinding { host_ip, ..port.clone() })
    };
    ports.into_iter().flat_map(each).collect()
}

/// Complete views of containers, except for their sizes.
pub(in crate::routes) async fn views(
    ctx: &ApiContext,
    containers: Vec<ContainerInfo>,
) -> Result<Vec<ContainerView>, ApiError> {
    let mut views = without_images(ctx, containers);
    let ids: BTreeSet<String> = views.iter().map(|view| view.info.image_id.clone()).collect();
    // Images of tasks are shown as their services name them.
    let single = views.iter().filter(|view| view.info.spec.request.is_some());
    let names: BTreeSet<String> = single.map(|view| view.info.image.clone()).collect();
    let images = ctx.images.clone();
    let (configs, current) = spawn_blocking(move || {
        // Without its image, a container is shown without the image's configuration.
        let config = |id: String| Some((images.resolve_held(&id).ok()?.config_json, id));
        let configs = ids.into_iter().filter_map(config);
        let configs = configs.map(|(mut json, id)| (id, Arc::new(json["config"].take())));
        let current = |name: String| Some((images.resolve(&name).ok()?.id, name));
        let current = names.into_iter().filter_map(current).map(|(id, name)| (name, id));
        (
            configs.collect::<BTreeMap<String, Arc<Value>>>(),
            current.collect::<BTreeMap<String, String>>(),
        )
    })
    .await?;
    for view in &mut views {
        let info = &view.info;
        view.image = configs.get(&info.image_id).cloned().unwrap_or_default();
        view.image_is_current =
            info.spec.request.is_none() || current.get(&info.image) == Some(&info.image_id);
    }
    Ok(views)
}

/// Measures how much disk space a container uses.
pub(super) async fn measure(ctx: &ApiContext, view: &mut ContainerView) -> Result<(), ApiError> {
    let sizes = ctx.runtime.sizes(&view.info.id).await?;
    view.sizes = Some((sizes.rw, sizes.root_fs));
    Ok(())
}
