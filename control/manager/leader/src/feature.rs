//! How a feature in `control/features` plugs into a manager.
pub use crate::{
    leader::polls::{Polls, Reports, Subject},
    pacer::Pacer,
    sessions::images::image_name,
};

use crate::{Manager, http::Http, supervise::Supervisor};
use shoal_common::boxed;
use shoal_model::{ControlCall, ControlError, ErrorKind, Finding, State, Timestamp};
use std::{any::Any, collections::BTreeSet, path::PathBuf, sync::Arc};
use tokio_util::sync::CancellationToken;

/// The JSON response to a user's call.
pub type Reply = Result<String, ControlError>;

/// A feature's task, calls and findings on a manager.
///
/// The manager owns the part. A part must not store the [`Manager`], or neither would be dropped.
#[boxed]
pub trait ManagerPart: Any + Send + Sync {
    /// Runs until `stop`. The manager calls this again after a panic.
    async fn run(self: Arc<Self>, manager: Manager, stop: CancellationToken);
    /// Handles a user's call on the leader. Returns `None` if the call is for another feature.
    async fn call(self: Arc<Self>, manager: &Manager, call: ControlCall) -> Option<Reply>;
    /// The feature's findings for `shoal status`. Only the leader asks for them.
    fn findings(&self, manager: &Manager, now: Timestamp) -> Vec<Finding>;
}

/// When a manager creates and runs a feature's part.
#[derive(Clone, Copy, Debug)]
pub enum ManagerStart {
    /// Only on the leader, with a new part for each term.
    EachTerm(fn(&NewTerm) -> Arc<dyn ManagerPart>),
    /// On every manager, for as long as it runs.
    Always(fn() -> Arc<dyn ManagerPart>),
    /// The feature has no part on managers.
    Never,
}

/// A feature in a manager's configuration.
#[derive(Clone, Copy, Debug)]
pub struct ManagerFeature {
    /// Names the feature's task in the log.
    pub name: &'static str,
    /// Creates the feature's part.
    pub start: ManagerStart,
}

/// What a part can use of the term that is starting.
pub struct NewTerm {
    pub(crate) manager: Manager,
    pub(crate) http: Arc<Http>,
    pub(crate) stop: CancellationToken,
}

impl NewTerm {
    /// Creates the polling of nodes for a subject.
    pub fn polls<T: Subject>(&self, subject: T) -> Arc<Polls<T>> {
        Polls::new(
            subject,
            self.manager.store().clone(),
            self.manager.0.credentials.subscribe(),
            self.manager.0.dialer.clone(),
        )
    }

    /// What the leader knows about the nodes' HTTP proxies.
    pub fn proxies(&self) -> Proxies {
        Proxies(Arc::clone(&self.http))
    }

    /// A token that is cancelled when the term ends.
    pub fn end(&self) -> CancellationToken {
        self.stop.child_token()
    }
}

/// What the leader knows about the nodes' HTTP proxies.
pub struct Proxies(Arc<Http>);

impl Proxies {
    /// Which of these nodes lack a working proxy. Empty while the proxy is turned off.
    pub fn missing_on<'a>(
        &self,
        state: &State,
        nodes: impl Iterator<Item = &'a String>,
    ) -> BTreeSet<String> {
        self.0.without_proxy(state, nodes)
    }
}

/// A feature of a running manager.
pub(crate) enum Installed {
    EachTerm { name: &'static str, create: fn(&NewTerm) -> Arc<dyn ManagerPart> },
    Always { name: &'static str, part: Arc<dyn ManagerPart> },
}

impl Installed {
    pub(crate) fn new(ManagerFeature { name, start }: ManagerFeature) -> Option<Installed> {
        match start {
            ManagerStart::EachTerm(create) => Some(Installed::EachTerm { name, create }),
            ManagerStart::Always(create) => Some(Installed::Always { name, part: create() }),
            ManagerStart::Never => None,
        }
    }
}

/// Starts the parts that run on every manager.
pub(crate) fn start_with_manager(manager: &Manager, supervisor: &Supervisor<'_>) {
    for feature in &manager.0.features {
        if let Installed::Always { name, part } = feature {
            supervise(name, Arc::clone(part), manager, supervisor);
        }
    }
}

/// Starts the parts of one term. Returns the parts of all features, in the configured order.
pub(crate) fn start_with_term(
    term: &NewTerm,
    supervisor: &Supervisor<'_>,
) -> Vec<Arc<dyn ManagerPart>> {
    let parts = term.manager.0.features.iter().map(|feature| match feature {
        Installed::EachTerm { name, create } => {
            let part = create(term);
            supervise(name, Arc::clone(&part), &term.manager, supervisor);
            part
        }
        Installed::Always { part, .. } => Arc::clone(part),
    });
    parts.collect()
}

fn supervise(
    name: &'static str,
    part: Arc<dyn ManagerPart>,
    manager: &Manager,
    supervisor: &Supervisor<'_>,
) {
    supervisor
        .start(name, manager.clone(), move |manager, stop| Arc::clone(&part).run(manager, stop));
}

impl Manager {
    /// The part of this type. `None` on a manager that does not lead.
    pub fn part<T: ManagerPart>(&self) -> Option<Arc<T>> {
        let term = self.term().ok()?;
        term.features.iter().find_map(|part| {
            let part: Arc<dyn Any + Send + Sync> = Arc::<dyn ManagerPart>::clone(part);
            part.downcast::<T>().ok()
        })
    }

    /// The id of the manager's cluster.
    pub fn cluster_id(&self) -> &str {
        &self.0.cluster_id
    }

    /// A unix socket of this node's API, as for `--host`.
    pub fn api_host(&self) -> &str {
        &self.0.api_host
    }

    /// The path for a feature's own file or directory, beside the store.
    pub fn state_path(&self, name: &str) -> PathBuf {
        self.0.dir.with_file_name(name)
    }

    #[boxed]
    pub(crate) async fn call_feature(&self, call: ControlCall) -> Reply {
        let term = self.term()?;
        for part in &term.features {
            let handled = Arc::clone(part).call(self, call.clone());
            if let Some(reply) = handled.await {
                return reply;
            }
        }
        Err(ControlError::new(
            ErrorKind::FailedPrecondition,
            "the leader does not have this feature",
        ))
    }
}
