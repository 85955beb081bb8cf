//! Keeps the images that need a registry login on two nodes. Many logins expire within hours, and
//! nothing shows which ones do. A task could then not move when its node dies.
//!
//! One task, which copies one image at a time while this node is the leader.
use crate::membership::Membership;
use anyhow::{Context, Result};
use shoal_api::{ApiContext, request_image_copy};
use shoal_common::{Backoff, spawn_blocking, tick};
use shoal_image_sharing::{Wanted, name_of_pulled};
use shoal_images::Reference;
use shoal_manager::{Manager, feature::image_name};
use shoal_model::{Node, Service, State};
use shoal_registry::{Credentials, PullRequest};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// Time between two searches for missing copies.
const INTERVAL: Duration = Duration::from_secs(5);
/// Longest delay between two attempts for one image.
const RETRY_LIMIT: Duration = Duration::from_secs(3_600);
/// After this time a copy makes way for the other images.
const COPY_TIMEOUT: Duration = Duration::from_secs(1_800);
/// Attempts take turns among this many of the best nodes.
const TARGETS: usize = 4;

/// Each update starts anew, so that the delay of an expired login does not hold up a new one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ServiceVersion {
    id: String,
    replaced: Option<u64>,
}

struct MissingCopy {
    name: Reference,
    credentials: Credentials,
    /// Never empty.
    targets: Vec<Node>,
}

struct Attempts {
    failures: usize,
    next: Instant,
    backoff: Backoff,
}

/// Never returns.
pub(crate) async fn keep(ctx: ApiContext, membership: Arc<Membership>) {
    let mut pending: BTreeMap<ServiceVersion, Attempts> = BTreeMap::new();
    loop {
        tick(INTERVAL).await;
        let missing = membership.with_manager(missing_copies).unwrap_or_default();
        pending.retain(|service, _| missing.contains_key(service));
        for (service, copy) in missing {
            let Some(attempts) = pending.get_mut(&service) else {
                // Tasks may be fetching the image, or a new leader may not know all copies yet.
                let backoff = Backoff::new(INTERVAL / 2, RETRY_LIMIT);
                pending.insert(service, Attempts { failures: 0, next: Instant::now(), backoff });
                continue;
            };
            if Instant::now() < attempts.next {
                continue;
            }
            let target = &copy.targets[attempts.failures % copy.targets.len()];
            let image = copy.name.familiar();
            let copied = timeout(COPY_TIMEOUT, copy_to(&ctx, &membership, &copy, target)).await;
            match copied.context("the copy took too long").flatten() {
                Ok(()) => {
                    tracing::info!(image, node = target.id, "copied an image that needs a login")
                }
                Err(error) => {
                    attempts.failures += 1;
                    let reason = format!("{error:#}");
                    tracing::warn!(
                        image,
                        node = target.id,
                        reason,
                        "cannot copy an image that needs a login"
                    );
                }
            }
            attempts.next = Instant::now() + attempts.backoff.advance();
        }
    }
}

fn missing_copies(manager: &Manager) -> BTreeMap<ServiceVersion, MissingCopy> {
    if !manager.store().is_leader() {
        return BTreeMap::new();
    }
    manager.store().read(|state| {
        let missing = state.services.values().filter_map(|service| {
            let copy = missing_copy(manager, state, service)?;
            Some((
                ServiceVersion { id: service.id.clone(), replaced: service.replaced_version },
                copy,
            ))
        });
        missing.collect()
    })
}

fn missing_copy(manager: &Manager, state: &State, service: &Service) -> Option<MissingCopy> {
    // The service's tasks report an invalid login or name.
    let login = str::from_utf8(service.registry_auth.as_ref()?.bytes()).ok()?;
    let credentials = Credentials::decode(login).ok()?;
    let name = Reference::parse(image_name(&service.spec)?).ok()?;
    // An image that is pinned by its id does not come from a registry.
    if credentials.is_anonymous() || service.image_id.is_some() {
        return None;
    }
    let reported =
        if name.digest.is_some() { name.stored() } else { name_of_pulled(&name.stored()) };
    let targets = manager.image_copy_targets(state, service, &reported);
    let targets = Vec::from_iter(targets.into_iter().take(TARGETS).cloned());
    (!targets.is_empty()).then_some(MissingCopy { name, credentials, targets })
}

/// The login stays on this node: another one gets the image from its peers.
async fn copy_to(
    ctx: &ApiContext,
    membership: &Arc<Membership>,
    copy: &MissingCopy,
    target: &Node,
) -> Result<()> {
    let name = copy.name.clone();
    if target.id != ctx.swarm.info().node_id {
        let nodes = Arc::clone(membership);
        return Ok(request_image_copy(ctx.clone(), nodes, target.clone(), name).await?);
    }
    let request =
        PullRequest { image: name.clone(), platform: None, credentials: copy.credentials.clone() };
    let pull = async { ctx.puller.pull(&request, &|_| {}).await.map(drop) };
    ctx.exchange.provide(&Wanted { name, image: None }, pull).await?;
    let images = Arc::clone(&ctx.images);
    Ok(spawn_blocking(move || images.sync()).await??)
}
