//! Containers in the network namespace of another one (`--network container:X`): its guests.
//!
//! A namespace lives as long as a process is in it. So a container that is started again while its
//! guests run gets its interfaces in the namespace that they are in, and they need no restart.

use shoal_common::spawn;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_containers::ContainerInfo;

use crate::connection::renew_resolv_conf;
use crate::conversion::NetworkMode;
use crate::error::StandaloneError;
use crate::request::Request;
use crate::standalone::{Shared, is_running};

/// Maximum length of a chain of containers in which each names the next one's network. A longer
/// one is a circle.
const MAX_CHAIN: usize = 16;

/// The network namespace that guests are in. If they differ, that of the one that was started last.
pub(crate) fn netns_of(guests: &[ContainerInfo]) -> Option<PathBuf> {
    let pid = guests.iter().max_by_key(|guest| guest.started_at)?.pid?;
    Some(format!("/proc/{pid}/ns/net").into())
}

impl Shared {
    /// The running guests of a container, with the guests of its guests.
    pub(crate) fn guests(&self, info: &ContainerInfo) -> Vec<ContainerInfo> {
        // The first start of a container need not look at all others.
        if info.started_at.is_none() {
            return Vec::new();
        }
        let is_guest = |other: &ContainerInfo| {
            let chain = std::iter::successors(self.host_of(other), |host| self.host_of(host));
            chain.take(MAX_CHAIN).any(|host| host.id == info.id)
        };
        self.runtime.list().into_iter().filter(is_running).filter(is_guest).collect()
    }

    /// The container whose network this one names.
    fn host_of(&self, info: &ContainerInfo) -> Option<ContainerInfo> {
        // Most containers have networks, and their requests need not be read.
        if !info.spec.networks.is_empty() {
            return None;
        }
        match NetworkMode::of(&Request::of(&info.spec).ok()??) {
            NetworkMode::Container(host) => self.runtime.inspect(&host).ok(),
            _ => None,
        }
    }

    /// Gives guests the `hosts` and `resolv.conf` that a container has now, as its addresses may
    /// have changed. Each has a task of its own, which waits while the guest is started or stopped.
    pub(crate) fn renew_guests(self: &Arc<Self>, host: &str, guests: Vec<ContainerInfo>) {
        for guest in guests {
            let (shared, host, guest) = (Arc::clone(self), host.to_owned(), guest.id);
            spawn(async move {
                let Err(error) = shared.copy_files(&host, &guest).await else { return };
                match shared.runtime.inspect(&guest) {
                    Ok(_) => tracing::warn!(
                        container = guest, %error,
                        "a container has earlier addresses in /etc/hosts: restart it"
                    ),
                    // It was removed meanwhile.
                    Err(_) => shared.forget(&guest),
                }
            });
        }
    }

    async fn copy_files(&self, host: &str, guest: &str) -> Result<(), StandaloneError> {
        let slot = self.slot(guest);
        let _busy = slot.busy.lock().await;
        let (host, guest) = (self.runtime.inspect(host)?.spec, self.runtime.inspect(guest)?);
        self.replace_hosts(&guest, host.hosts).await?;
        if let Some(text) =
            host.resolv_conf.filter(|it| Some(it) != guest.spec.resolv_conf.as_ref())
        {
            renew_resolv_conf(&guest, &text).await;
            self.runtime.update(&guest.id, move |spec| spec.resolv_conf = Some(text)).await?;
        }
        Ok(())
    }
}
