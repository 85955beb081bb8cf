//! What a deploying client, the API and the leader tell each other about a stack's lease.
use super::{History, Origin, Outcome, RevisionContent, RevisionNumber};
use crate::{Content, Timestamp, access::Permit, data::DataId, docker};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

/// Has `STACK/ID`. The API rejects a change with this header if the lease was lost.
pub const LEASE_HEADER: &str = "shoal-stack-lease";
/// Another client can take a lease that was not renewed for this long.
pub const LEASE_TIME: Duration = Duration::from_secs(10);

/// A random text that only the lease's holder knows.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LeaseId(pub String);

/// Who has sent a request, according to the API server.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Author {
    /// As in the audit log.
    pub name: String,
    /// `None` for an admin.
    pub permit: Option<Permit>,
}

/// The response to a request for a lease.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all_fields = "PascalCase")]
pub enum Acquisition {
    /// The client has the lease.
    Granted {
        /// Identifies the lease in later requests.
        id: LeaseId,
        /// The stack's revisions so far.
        history: History,
    },
    /// Another client has it.
    Held {
        /// That client's user.
        author: String,
        /// When it took the lease.
        since: Timestamp,
    },
}

/// A client's request to record a revision.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Beginning {
    /// Where the files are.
    pub origin: Origin,
    /// What is going to be deployed.
    pub content: RevisionContent,
    /// For a rollback, the revision that it returns to.
    pub restores: Option<RevisionNumber>,
    /// The plan has no steps. It needs a revision only if the last one is incomplete.
    pub is_unchanged: bool,
    /// The volumes that the operator lets the stack share with other stacks.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub shared: BTreeSet<DataId>,
}

/// The leader removes a job of `compose run` if its client is silent for this time.
pub const RUN_TIME: Duration = Duration::from_secs(30);

/// The status message of such a job's task while it waits for its client to attach.
pub const AWAITS_CLIENT: &str = "waiting for its client";

/// A call about one lease. Each may be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StackCall {
    /// The stack's name.
    pub stack: String,
    /// The lease.
    pub lease: LeaseId,
    /// What to do.
    pub action: LeaseAction,
}

/// What a [`StackCall`] does.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaseAction {
    /// Takes the lease for this user, if it is free.
    Acquire(String),
    /// Keeps it for another [`LEASE_TIME`].
    Renew,
    /// Records a revision as in progress.
    Begin {
        /// The compressed JSON of a [`Beginning`].
        packed: Content,
        /// See [`super::Outline::permit`].
        permit: Option<Box<Permit>>,
        /// The stack's [`super::GRANTS`] once the deployment is complete. `None` leaves them alone.
        grants: Option<Vec<docker::Mount>>,
    },
    /// Records the result, if a revision has begun, and releases the lease.
    Finish(Outcome),
    /// Keeps a job of `compose run` for another [`RUN_TIME`]. The job's name stands for the lease.
    RenewRun,
}
