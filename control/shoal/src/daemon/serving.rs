//! The last steps of the start, the API, and the shutdown.
use super::{api_sockets::ApiSockets, background::Background, engine::Engine, node::Node};
use crate::{
    arguments::DaemonArguments, features, image_copies, image_gc::ImageGc,
    image_source::OtherNodes, memory, metrics, reload::Reload,
};
use axum::Router;
use shoal_api::{
    ApiContext, Audit, Events, Listener, LocalState, cluster_routers, read_only_router,
};
use shoal_common::{boxed, spawn};
use std::{
    fs,
    iter::{repeat_n, repeat_with},
    sync::Arc,
};
use tokio::task::AbortHandle;

/// The tasks that [`shut_down`] cancels after the background tasks.
pub(super) struct Tasks {
    scrape: AbortHandle,
    restarts: AbortHandle,
}

/// Resumes the data plane, serves the metrics, writes the pid file and restarts single containers.
pub(super) async fn start_tasks(
    arguments: &DaemonArguments,
    node: &Node,
    background: &mut Background,
) -> Tasks {
    node.plane.resume().await;
    if let Some(plugins) = shoal_network::DataPlane::plugins(&*node.plane) {
        background.chores.spawn(boxed(plugins.run()));
    }
    let scrape = metrics::serve(arguments.metrics_addr, Arc::clone(&node.membership)).await;
    if let Some(pidfile) = &arguments.pidfile
        && let Err(error) = super::lost_files::write_pidfile(pidfile)
    {
        // A full disk does not keep the daemon from starting.
        tracing::warn!(%error, "cannot write {}", pidfile.display());
    }
    background.chores.spawn(boxed(node.containers.clone().report_routes()));
    // The API does not wait for containers that are started again.
    let restarted = node.containers.clone();
    let restarts = spawn(async move { restarted.resume().await }).abort_handle();
    Tasks { scrape: scrape.abort_handle(), restarts }
}

pub(super) fn api_context(arguments: &DaemonArguments, engine: Engine, node: &Node) -> ApiContext {
    ApiContext {
        swarm: Arc::clone(&node.membership) as _,
        balancing: Arc::clone(&node.membership) as _,
        tunnel: Arc::clone(&node.membership) as _,
        diagnosis: Arc::clone(&node.membership) as _,
        metrics: Arc::new(metrics::ForApi::new(Arc::clone(&node.membership))),
        images: engine.images,
        image_source: Arc::new(OtherNodes(Arc::clone(&node.exchange))),
        puller: engine.puller,
        exchange: Arc::clone(&node.exchange),
        builder: engine.builder,
        runtime: engine.runtime,
        containers: node.containers.clone(),
        guests: Arc::clone(&node.guests),
        daemon: Arc::clone(&node.daemon),
        authorization: engine.authorization,
        audit: Audit::new(arguments.data_root.join("audit")),
        events: Events::default(),
        ui: arguments.ui,
        feature_routes: features::routes,
    }
}

/// Starts the tasks that delete and copy images, maintain guests and reload the configuration.
pub(super) fn start_maintenance(
    arguments: &DaemonArguments,
    reload: Reload,
    ctx: &ApiContext,
    node: &Node,
    background: &mut Background,
) {
    let directory = arguments.data_root.join("images");
    let image_gc = ImageGc { settings: arguments.image_gc, directory, ctx: ctx.clone() };
    background.chores.spawn(boxed(image_gc.run()));
    background.chores.spawn(boxed(image_copies::keep(ctx.clone(), Arc::clone(&node.membership))));
    background.chores.spawn(boxed(memory::idle::release_unused()));
    let swarm = Arc::clone(&ctx.swarm);
    let has_left = move || swarm.info().local_state == LocalState::Inactive;
    background.chores.spawn(boxed(Arc::clone(&node.guests).run(has_left)));
    background.chores.spawn(boxed(reload.run(ctx.clone(), Arc::clone(&node.membership))));
}

/// Opens the API to the managers, and pairs each listener with its routes.
pub(super) fn open_api(
    arguments: &DaemonArguments,
    ctx: &ApiContext,
    node: &Node,
    background: &Background,
    sockets: &mut ApiSockets,
) -> Vec<(Listener, Router)> {
    let (own, cluster) = cluster_routers(ctx.clone(), Arc::clone(&node.membership) as _);
    background.forwarded.start(own.clone(), &node.membership);
    let read_only =
        repeat_with(|| read_only_router(ctx.clone(), Arc::clone(&node.membership) as _));
    let routes =
        repeat_n(own, sockets.hosts.len()).chain(repeat_n(cluster, arguments.cluster_hosts.len()));
    let routes = routes.chain(read_only);
    sockets.listeners.drain(..).zip(routes).collect()
}

/// Stops the daemon's own work. Containers and traffic continue.
pub(super) async fn shut_down(
    arguments: &DaemonArguments,
    tasks: Tasks,
    node: &Node,
    background: &mut Background,
    sockets: ApiSockets,
) {
    background.chores.abort_all();
    tasks.scrape.abort();
    tasks.restarts.abort();
    background.features.prepare_restart().await;
    node.membership.shutdown().await;
    node.plane.shutdown().await;
    drop(sockets);
    if let Some(pidfile) = &arguments.pidfile {
        let _ = fs::remove_file(pidfile);
    }
}
