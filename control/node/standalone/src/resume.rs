//! Takes up the containers of an earlier daemon, after a restart of the daemon or of the host.

use shoal_common::boxed;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use shoal_containers::{ContainerInfo, ContainerState, Namespace};
use tokio::task::JoinSet;

use crate::conversion::NetworkMode;
use crate::hosts;
use crate::life::is_of_task;
use crate::links::links_of;
use crate::order;
use crate::policy::Policy;
use crate::request::Request;
use crate::standalone::{Shared, Standalone, is_running};
use crate::supervision::Phase;

/// Number of containers that are started at the same time.
const PARALLEL: usize = 8;

impl Standalone {
    /// Takes up the containers of an earlier daemon: follows those that run, starts others by their
    /// restart policies, and removes those that were to be removed after their end. Returns when
    /// each was tried once. Containers that could not be started are tried again in the background.
    #[boxed]
    pub async fn resume(&self) {
        let shared = &self.shared;
        for id in shared.plane.attached() {
            // The earlier daemon has ended while it removed the container.
            if shared.runtime.inspect(&id).is_err() && !shoal_model::is_guest(&id) {
                shared.plane.detach(&id).await;
            }
        }
        let mut needs = BTreeMap::new();
        for listed in shared.runtime.list().into_iter().filter(|info| !is_of_task(info)) {
            let slot = shared.slot(&listed.id);
            // A client may start or remove it at the same time.
            let busy = slot.busy.lock().await;
            let Ok(info) = shared.runtime.inspect(&listed.id) else {
                shared.forget(&listed.id);
                continue;
            };
            if slot.run() > 0 {
                continue;
            }
            let request = match Request::of(&info.spec) {
                Ok(Some(request)) => request,
                Ok(None) => continue,
                Err(error) => {
                    tracing::error!(container = info.id, %error, "nothing restarts a container");
                    continue;
                }
            };
            let policy = Policy::of(&request.host_config);
            slot.set_policy(policy);
            slot.set_restarts(request.restart_count);
            slot.set_linked(links_of(&request).next().is_some());
            if is_running(&info) {
                let networks = shared.plane.networks_of(&info.id);
                shared.networks.adopt(&info.id, &info.name, networks);
                if request.manually_stopped {
                    // The earlier daemon has ended while it stopped the container.
                    slot.stop();
                }
                shared.follow(&slot, &info.id, slot.begin(), Phase::Running);
                continue;
            }
            // It may have ended while no daemon was running.
            shared.leave(&info.id).await;
            drop(busy);
            let has_run = request.started_before || info.started_at.is_some();
            let code = exit_code(&info);
            let (stopped, restarts) = (request.manually_stopped, request.restart_count);
            if has_run && policy.starts_with_daemon(stopped, code, restarts) {
                needs.insert(info.id.clone(), shared.needs(&info, &request));
            } else if request.host_config.auto_remove == Some(true)
                && info.state != ContainerState::Created
            {
                shared.discard(&info.id).await;
            }
        }
        for group in order::groups(needs) {
            stream::iter(group)
                .for_each_concurrent(PARALLEL, |id| {
                    // A task for each, as looking for a network of the cluster blocks it for seconds
                    // while no manager answers. It ends with this future.
                    let (standalone, mut starting) = (self.clone(), JoinSet::new());
                    starting.spawn(boxed(async move { standalone.start_with_daemon(id).await }));
                    async move { drop(starting.join_next().await) }
                })
                .await;
        }
    }

    async fn start_with_daemon(&self, id: String) {
        let slot = self.shared.slot(&id);
        // A user may have started or stopped it meanwhile.
        let (run, restarts) = (slot.run(), slot.counted_restarts());
        let next = self.shared.start_again(&slot, &id, run, restarts).await;
        if let Some((run, phase)) = next {
            self.shared.follow(&slot, &id, run, phase);
        }
    }
}

/// Exit code of a container's last run.
fn exit_code(info: &ContainerInfo) -> i32 {
    match &info.state {
        ContainerState::Exited(status) => status.code,
        _ => 0,
    }
}

impl Shared {
    /// Ids of the containers that must run before this one starts.
    fn needs(&self, info: &ContainerInfo, request: &Request) -> BTreeSet<String> {
        let network = match NetworkMode::of(request) {
            NetworkMode::Container(other) => Some(other),
            _ => None,
        };
        let namespaces = [&info.spec.pid, &info.spec.ipc].into_iter().filter_map(|of| match of {
            Namespace::Container(other) => Some(other.clone()),
            Namespace::Own | Namespace::Host => None,
        });
        let links = request.host_config.links.iter().flatten();
        let links =
            links.filter_map(|link| hosts::link(link).ok()).map(|(name, _)| name.to_owned());
        let all = network.into_iter().chain(namespaces).chain(links);
        all.filter_map(|reference| self.runtime.inspect(&reference).ok()).map(|c| c.id).collect()
    }
}
