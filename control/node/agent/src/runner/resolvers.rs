//! Keeps the `resolv.conf` of a task's container in step with the host's.
use super::RunnerContext;
use shoal_container_spec::{DnsSettings, Reach, resolv_conf};
use shoal_containers::HostResolvers;
use shoal_model::docker::TaskSpec;
use std::convert::Infallible;

impl RunnerContext {
    /// Follows the host's resolvers until it is cancelled.
    pub(super) async fn follow_resolvers(&self, spec: &TaskSpec, container: &str) -> Infallible {
        let mut changes = self.runtime.resolver_changes();
        while changes.changed().await.is_ok() {
            // Boxed, so that a waiting runner stays small.
            Box::pin(self.renew_resolvers(spec, container)).await;
        }
        std::future::pending().await
    }

    async fn renew_resolvers(&self, spec: &TaskSpec, container: &str) {
        let host = HostResolvers::read().await;
        let Ok(info) = self.runtime.inspect(container) else { return };
        if !host.has_server() {
            return;
        }
        let own = spec.container_spec.as_ref().and_then(|container| container.dns_config.as_ref());
        let dns = own.map(DnsSettings::from).unwrap_or_default().or(&self.runtime.defaults().dns);
        let asks_node = info.spec.resolv_conf.as_deref().is_some_and(Reach::is_name_server);
        let reach = if asks_node { Reach::NameServer } else { Reach::Host };
        self.runtime.renew_resolv_conf(&info, resolv_conf(&host.file, dns, reach)).await;
    }
}
