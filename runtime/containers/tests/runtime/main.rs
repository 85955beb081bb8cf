//! Tests of the runtime with real containers and shims.

mod attach;
mod common;
mod containers;
mod fields;
mod files;
mod guards;
mod host;
mod image_mounts;
mod inspection;
mod life;
mod oom;
mod probes;
mod roots;
mod survival;
mod volumes;
