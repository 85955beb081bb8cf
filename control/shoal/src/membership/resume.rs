//! Resuming the membership of an earlier daemon.
//!
//! If that fails, for example because a file is damaged, the daemon starts all the same: the API and
//! the single containers of this node must not wait for a repair. Tasks, traffic and DNS go on as
//! without a daemon. A tokio task tries again until the membership is resumed or the node leaves.

use super::{Host, Membership, errors::is_locked, following};
use crate::record::Record;
use anyhow::{Context, Result};
use parking_lot::{Mutex, RwLock};
use shoal_common::spawn;
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{task::JoinHandle, time::sleep};

/// Delay after the first failed attempt. Each further delay is longer by the same time.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The longest delay is this many times [`RETRY_DELAY`].
const MAX_RETRY_FACTOR: u32 = 10;

/// A membership that could not be resumed yet.
pub(super) struct Suspended {
    /// Why the last attempt failed.
    reason: String,
    /// The task that tries again.
    retries: JoinHandle<()>,
}

impl Suspended {
    /// Ends the attempts because the daemon ends.
    pub(super) async fn abort(self) {
        self.retries.abort();
        drop(self.retries.await);
    }
}

impl Membership {
    /// Resumes the membership of an earlier daemon, if there is one.
    pub(crate) async fn resume(host: Host) -> Arc<Membership> {
        let record = Record::load(&host.state_dir);
        let membership = Arc::new_cyclic(|this| Membership {
            host,
            member: RwLock::default(),
            locked: Mutex::default(),
            suspended: Mutex::default(),
            join_task: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            this: Weak::clone(this),
        });
        let resumed = match record {
            Ok(Some(record)) => membership.resume_member(record).await,
            Ok(None) => {
                // An interrupted init or join leaves files, but no membership.
                if let Err(error) = membership.remove_state() {
                    tracing::error!("cannot remove what an interrupted join has left: {error:#}");
                }
                Ok(())
            }
            Err(error) => Err(error),
        };
        if let Err(error) = resumed {
            membership.suspend(&error).await;
        }
        spawn(following::run(Arc::downgrade(&membership)));
        membership
    }

    /// Starts the membership in `record`, or waits for the unlock key.
    async fn resume_member(&self, record: Record) -> Result<()> {
        match self.start_member(record.clone(), None).await {
            Err(error) if is_locked(&error) => {
                tracing::warn!("the manager is locked; unlock it with `swarm unlock`");
                self.host.plane.suspend().await;
                *self.locked() = Some(record);
                Ok(())
            }
            result => result,
        }
    }

    pub(super) async fn suspend(&self, error: &anyhow::Error) {
        tracing::error!(
            "the node cannot resume its membership of the swarm; trying again: {error:#}"
        );
        self.host.plane.suspend().await;
        let retries = spawn(retry(Weak::clone(&self.this)));
        let reason = format!("{error:#}");
        *self.suspended.lock() = Some(Suspended { reason, retries });
    }

    /// Why the membership could not be resumed yet. `None`: it was, or there is none.
    pub(super) fn suspended(&self) -> Option<String> {
        self.suspended.lock().as_ref().map(|suspended| suspended.reason.clone())
    }

    async fn resume_again(&self) -> Result<()> {
        let dir = &self.host.state_dir;
        let record = Record::load(dir)?;
        // A missing record means no membership only when the daemon starts: it may be just about to
        // be restored.
        let record =
            record.with_context(|| format!("node.json is missing in {}", dir.display()))?;
        self.resume_member(record).await
    }
}

async fn retry(membership: Weak<Membership>) {
    for attempt in 1_u32.. {
        sleep(RETRY_DELAY * attempt.min(MAX_RETRY_FACTOR)).await;
        let Some(membership) = membership.upgrade() else { return };
        let _changing = membership.changing.lock().await;
        if membership.suspended().is_none() {
            return; // the node has left
        }
        match membership.resume_again().await {
            Ok(()) => {
                *membership.suspended.lock() = None;
                // A locked manager still waits for its key.
                if membership.member().is_some() {
                    tracing::info!("the node has resumed its membership of the swarm");
                }
                return;
            }
            Err(error) => {
                let reason = format!("{error:#}");
                // A reason that lasts is logged once.
                if let Some(suspended) = &mut *membership.suspended.lock()
                    && suspended.reason != reason
                {
                    tracing::warn!("the node cannot resume its membership yet: {reason}");
                    suspended.reason = reason;
                }
            }
        }
    }
}
