//! What a takeover has changed on this node. There is one file for each stack.
use super::{containers::FormerContainer, copies::Original, networks::FormerNetwork};
use crate::{context::ApiContext, error::ApiError};
use serde::{Deserialize, Serialize};
use shoal_bind_mounts::takeover::Orders;
use shoal_common::{Durability, JsonFile, OnDamage, replace_file, spawn_blocking, unless_missing};
use shoal_model::engines::TakeoverMark;
use std::{collections::BTreeMap, fmt, fs, path::PathBuf};

/// ```text
/// Stopping ──▶ Adopted ──▶ Finished
///   │  ▲          │
///   ▼  └───── Returning
/// deleted
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The project's volumes have the current data.
    Stopping,
    /// The stack's copies have it.
    Adopted,
    /// They still have it, and the project's volumes are partly overwritten.
    Returning,
    /// The stack has run.
    Finished,
}

#[derive(Clone, Serialize, Deserialize)]
pub(in crate::routes::binds) struct Journal {
    pub(super) stack: String,
    pub(super) phase: Phase,
    pub(super) orders: Orders,
    /// By id.
    pub(super) containers: BTreeMap<String, FormerContainer>,
    /// By name.
    pub(super) networks: BTreeMap<String, FormerNetwork>,
    /// By the name of the stack's copy.
    pub(super) originals: BTreeMap<String, Original>,
}

impl Journal {
    pub(super) fn new(stack: String, orders: Orders) -> Journal {
        Journal {
            stack,
            phase: Phase::Stopping,
            orders,
            containers: BTreeMap::new(),
            networks: BTreeMap::new(),
            originals: BTreeMap::new(),
        }
    }

    /// Blocks.
    pub(in crate::routes::binds) fn all(ctx: &ApiContext) -> Result<Vec<Journal>, ApiError> {
        let mut journals = Vec::new();
        let entries = unless_missing(fs::read_dir(directory(ctx))).map_err(failure)?;
        for entry in entries.into_iter().flatten() {
            let path = entry.map_err(failure)?.path();
            if path.extension().is_some_and(|extension| extension == "json") {
                journals.extend(read(path)?);
            }
        }
        Ok(journals)
    }

    pub(super) async fn of(ctx: &ApiContext, stack: &str) -> Result<Option<Journal>, ApiError> {
        let path = path(ctx, stack);
        spawn_blocking(move || read(path)).await?
    }

    pub(in crate::routes::binds) fn mark(&self) -> TakeoverMark {
        TakeoverMark {
            project: self.orders.project.clone(),
            stack: self.stack.clone(),
            is_finished: self.phase == Phase::Finished,
        }
    }

    pub(super) async fn enter(&mut self, ctx: &ApiContext, phase: Phase) -> Result<(), ApiError> {
        tracing::info!(stack = self.stack, project = self.orders.project, ?phase, "takeover");
        self.phase = phase;
        self.save(ctx).await
    }

    pub(super) async fn save(&self, ctx: &ApiContext) -> Result<(), ApiError> {
        let content = serde_json::to_vec(self).map_err(failure)?;
        let directory = directory(ctx);
        let path = path(ctx, &self.stack);
        let saved = spawn_blocking(move || {
            fs::create_dir_all(&directory)?;
            fs::File::open(directory.join(".."))?.sync_all()?;
            replace_file(&path, &content, Durability::PowerCut)
        });
        saved.await?.map_err(failure)
    }

    pub(super) async fn delete(self, ctx: &ApiContext) -> Result<(), ApiError> {
        let path = path(ctx, &self.stack);
        spawn_blocking(move || fs::remove_file(path)).await?.map_err(failure)
    }
}

fn read(path: PathBuf) -> Result<Option<Journal>, ApiError> {
    JsonFile::new(path, OnDamage::Fail).read().map_err(failure)
}

fn directory(ctx: &ApiContext) -> PathBuf {
    ctx.daemon.data_root.join("takeovers")
}

fn path(ctx: &ApiContext, stack: &str) -> PathBuf {
    directory(ctx).join(format!("{stack}.json"))
}

fn failure(error: impl fmt::Display) -> ApiError {
    ApiError::internal(format!("the journal of takeovers: {error}"))
}
