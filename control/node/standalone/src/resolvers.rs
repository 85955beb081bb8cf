//! The `resolv.conf` of a container, which follows the host's while the container runs.

use std::convert::Infallible;
use std::sync::Weak;

use shoal_container_spec::{DnsSettings, Reach, needs_upstream_file, resolv_conf};
use shoal_containers::{HostResolvers, Runtime};

use crate::conversion::NetworkMode;
use crate::request::Request;
use crate::slot::Slot;
use crate::standalone::{Shared, is_running};

/// Follows the host's resolvers until it is cancelled.
pub(crate) async fn follow(
    shared: &Weak<Shared>,
    runtime: &Runtime,
    slot: &Slot,
    id: &str,
) -> Infallible {
    let mut changes = runtime.resolver_changes();
    while changes.changed().await.is_ok()
        && let Some(shared) = shared.upgrade()
    {
        let host = HostResolvers::read().await;
        if host.has_server() {
            // A client may be changing the container's networks.
            let _busy = slot.busy.lock().await;
            Box::pin(shared.renew_resolvers(id, &host)).await;
        }
    }
    std::future::pending().await
}

impl Shared {
    /// The file for a container with networks. `named`: one of them has names of containers.
    pub(crate) fn resolv_conf_from(
        &self,
        host: &HostResolvers,
        request: &Request,
        named: bool,
    ) -> String {
        let own = DnsSettings::from(&request.host_config);
        let daemon = &self.runtime.defaults().dns;
        let reach = if named { Reach::NameServer } else { own.reach_on_bridge(daemon) };
        let is_behind = needs_upstream_file(&host.file, reach) && !host.behind_resolved.is_empty();
        let file = if is_behind { &host.behind_resolved } else { &host.file };
        resolv_conf(file, own.or(daemon), reach)
    }

    async fn renew_resolvers(&self, id: &str, host: &HostResolvers) {
        let Some(info) = self.runtime.inspect(id).ok().filter(is_running) else { return };
        let Ok(Some(request)) = Request::of(&info.spec) else { return };
        let text = match NetworkMode::of(&request) {
            NetworkMode::Host => {
                let dns = DnsSettings::from(&request.host_config).or(&self.runtime.defaults().dns);
                resolv_conf(&host.file, dns, Reach::Host)
            }
            NetworkMode::Networks if !info.spec.networks.is_empty() => {
                let named = info.spec.resolv_conf.as_deref().is_some_and(Reach::is_name_server);
                self.resolv_conf_from(host, &request, named)
            }
            // It reaches no resolver, or gets the file of the container whose network it uses.
            _ => return,
        };
        if info.spec.resolv_conf.as_ref() != Some(&text) {
            for container in self.guests(&info).iter().chain([&info]) {
                self.runtime.renew_resolv_conf(container, text.clone()).await;
            }
        }
    }
}
