//! The task that orders certificates while the proxy is on, and what it knows of the cluster.
use super::{Http, stored};
use crate::edit;
use shoal_common::boxed;
use shoal_model::{DependencyKind, State};
use shoal_proxy_certificates::{Cluster, Record, Records, Writes};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

/// How long an order waits until all proxies have its challenge. A node that is lost meanwhile counts as
/// down before that.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn run(http: Arc<Http>, stop: CancellationToken) {
    let mut inputs = http.inputs.subscribe();
    let work = async {
        while let Ok(Some(first)) = inputs.wait_for(Option::is_some).await.map(|now| now.clone()) {
            let (present, given) = watch::channel(first);
            let pass_on = async {
                while inputs.changed().await.is_ok() {
                    let Some(now) = inputs.borrow_and_update().clone() else { return };
                    present.send_replace(now);
                }
            };
            tokio::select! {
                () = pass_on => {}
                () = shoal_proxy_certificates::run(http.clone(), given) => {}
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

#[boxed]
impl Cluster for Http {
    fn records(&self) -> Records {
        Records::clone(&self.published.borrow().records)
    }

    fn record(&self, key: &str) -> Option<Arc<Record>> {
        self.published.borrow().records.get(key).cloned()
    }

    async fn put(&self, writes: &Writes) -> Result<(), String> {
        let changes = |state: &State| match stored::SETTINGS.bytes(state, stored::ONLY) {
            Some(_) => stored::put_certificates(state, writes),
            // The user may have asked to forget all records.
            None => Ok(Vec::new()),
        };
        edit::records(&self.store, changes).await.map_err(|error| error.message)?;
        self.catch_up().await;
        Ok(())
    }

    async fn published(&self) {
        let (mut reported, version) = (self.reported.subscribe(), *self.version.borrow());
        let Some(routes) = self.published.borrow().routes.clone() else { return };
        let is_awaited = || {
            let nodes = self.store.read(|state| self.nodes(state, &routes.0, version));
            nodes.is_empty() || nodes.iter().any(|node| !node.is_current && node.error.is_none())
        };
        let all = async {
            while is_awaited() {
                // A node that goes down reports nothing.
                let _ = timeout(Duration::from_secs(1), reported.changed()).await;
            }
        };
        let _ = timeout(PUBLISH_TIMEOUT, all).await;
    }

    fn secret(&self, name: &str) -> Option<Record> {
        self.store.read(|state| {
            let secret = state.dependency_named(DependencyKind::Secret, name)?;
            (!secret.is_hidden()).then(|| stored::content(secret))
        })
    }
}
