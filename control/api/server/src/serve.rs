//! Runs the API of a node: the server with its routes, and the two tasks that publish events.
use crate::{
    backend::read,
    context::ApiContext,
    events::{follow, follow_node, restarted},
    router::router,
    server::{Listener, serve_listeners},
};
use shoal_common::{Boxed, boxed, spawn};
use std::{io, sync::Arc};
use tokio::task::JoinHandle;

/// Serves the API on all listeners until `shutdown` completes.
pub async fn serve(
    listeners: Vec<Listener>,
    ctx: ApiContext,
    shutdown: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let routes = router(ctx.clone());
    let listeners = listeners.into_iter().map(|listener| (listener, routes.clone()));
    serve_each(listeners.collect(), ctx, boxed(shutdown)).await
}

/// Serves routes on each listener until `shutdown` completes.
#[boxed]
pub async fn serve_each(
    listeners: Vec<(Listener, axum::Router)>,
    ctx: ApiContext,
    shutdown: Boxed<'_, ()>,
) -> io::Result<()> {
    if listeners.is_empty() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "no socket to serve the API on"));
    }
    for tls in listeners.iter().filter_map(|(listener, _)| listener.tls()) {
        let swarm = Arc::clone(&ctx.swarm);
        tls.take_tokens(move || read(&*swarm, shoal_roles::are_tokens_used).unwrap_or(false));
    }
    let (events, swarm) = (ctx.events.clone(), Arc::clone(&ctx.swarm));
    let of_cluster = restarted(move || follow(events.clone(), Arc::clone(&swarm)));
    let of_node = restarted(move || {
        follow_node(ctx.events.clone(), ctx.runtime.clone(), &ctx.images, &ctx.containers)
    });
    let events = [spawn(of_cluster), spawn(of_node)];
    let shutdown = async move {
        shutdown.await;
        events.iter().for_each(JoinHandle::abort);
    };
    serve_listeners(listeners, shutdown).await;
    Ok(())
}
