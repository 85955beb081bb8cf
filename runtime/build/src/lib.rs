//! Builds images with the host's Buildah.
//!
//! A build has three parts. [`Builder::receive`] unpacks the client's context and reads from its
//! Dockerfile which images it needs. The caller puts these into the node's image store, and gets a
//! network. [`Builder::build`] then runs Buildah for each stage, and adds the result to that store.
//! Buildah never asks a registry. The pure cores are `dockerfile`, `options`, `output` and most of `cache`.
//!
//! [`Staging`] replaces the first part for a client that offers its files one directory at a time.
//!
//! **Tasks.** After each build a task tidies up and trims the cache, unless another build runs. Then
//! it only measures the cache. A build ends when the receiver of its output is dropped.
//!
//! | path | what |
//! |---|---|
//! | `DATA/store` | Buildah's store: the cache of layers |
//! | `DATA/tmp` | Buildah's temporary files, and the directories of `RUN --mount=type=cache` |
//! | `DATA/jobs/<id>` | a build's context, and layers on their way between the two stores |
//! | `DATA/contexts/<key>` | the files of a client's last context, named by their digests |
//! | `DATA/used.json` | when each image of the cache was last used |
//! | `DATA/busy` | exists while the store may have unfinished or unsynced files |
//! | `RUN` | a tmpfs while builds run: settings, secrets, Buildah's records of its containers |

mod buildah;
mod builder;
mod cache;
mod container;
mod context;
mod dockerfile;
mod error;
mod files;
mod follow;
mod git;
mod interposer;
mod job;
mod kept;
mod options;
mod output;
mod places;
mod recipe;
mod results;
mod sandbox;
mod secrets;
mod stages;
mod staging;
mod transfer;
mod version;

pub use builder::{Builder, BuilderConfig, end_builds};
pub use cache::{CacheRecord, Prune, Pruned};
pub use context::Context;
pub use dockerfile::{Base, UsedPaths};
pub use error::{BuildError, FailedStep};
pub use git::Repository;
pub use job::Build;
pub use kept::{ContextKey, Correction, KeptList};
pub use options::{Limits, NamedContext, Options};
pub use sandbox::Network;
pub use secrets::{SecretSource, Secrets};
pub use staging::{Outline, Slot, Staging};
