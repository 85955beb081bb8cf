//! Pulls images from registries into the node's [`ImageStore`], and pushes them from there.
//!
//! [`Registries`] is the client. It finds a registry's addresses (mirrors, TLS, plain HTTP where it
//! is allowed), authenticates and retries, and fetches manifests and blobs. [`Puller`] adds an
//! image to the store: several layers at once, each unpacked while it arrives. It starts no tasks
//! of its own. Dropping a pull cancels it and removes incomplete layers. [`Pusher`] sends the layers
//! that a registry lacks, each compressed on a thread of its own.
//!
//! [`ImageStore`]: shoal_images::ImageStore

mod auth;
mod blob;
mod certificates;
mod client;
mod config;
mod credentials;
mod documents;
mod error;
mod flights;
mod lookups;
mod manifest;
mod platform;
mod progress;
mod pull;
mod push;
mod redirect;
mod registries;
mod search;
mod session;
#[cfg(feature = "testing")]
pub mod testregistry;
mod tls;
mod trust;
mod upload;

pub use client::{client_builder, is_local};
pub use config::{InsecureRegistry, Mirror, RegistryConfig};
pub use credentials::{Credentials, Secret};
pub use error::RegistryError;
pub use flights::Flights;
pub use manifest::Distribution;
pub use platform::Platform;
pub use progress::{Progress, Step, Tally};
pub use pull::{PullRequest, Pulled, Puller};
pub use push::{PushRequest, Pushed, Pusher};
pub use registries::Registries;
pub use search::SearchResult;
pub use tls::tls_trusting;
