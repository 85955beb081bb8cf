//! Images on one node: loading and saving archives, layers on disk, names, overlayfs snapshots for
//! containers, and access to their files.
//!
//! Everything here blocks (files, hashing, mounts): async callers use `spawn_blocking`, or
//! [`in_own_thread`] if a client or another host sets the pace. The crate starts no tasks. Apart from
//! that function it starts a thread only while a container is made into an image, to start and feed a
//! program that decompresses an archive, and to unpack a tar. That last thread is confined to its
//! directory, and calls the tar's reader, which thus cannot open a path or start a thread.
//!
//! An image becomes visible only when it is complete: layers
//! are unpacked in `tmp/`, synced, and renamed into place; the index is replaced by a rename. Files
//! that a crash leaves behind are in `tmp/`, and the next [`ImageStore::open`] removes them.
//!
//! On disk, below the root given to `open`:
//!
//! | path | what |
//! |---|---|
//! | `index.json` | images and the names that point at them |
//! | `index.copy.json` | a copy of it, in case it is damaged |
//! | `configs/<hex>.json` | an image's configuration, byte for byte; `<hex>` is the image's id |
//! | `layers/<hex>/diff` | one layer in overlayfs form, by the digest of its uncompressed tar |
//! | `layers/empty/diff` | the lowest layer of every container: only Docker's file `.dockerenv` |
//! | `layers/<hex>/tar` | the data needed besides `diff` to reproduce that tar |
//! | `layers/<hex>/blobs.json` | the layer's compressed forms at registries |
//! | `manifests/<hex>.json` | manifests that lead from a digest in a name to a configuration |
//! | `snapshots/<container>/` | a container's `diff`, `work` and mount point `merged` |
//! | `tmp/` | unfinished files |

mod acl;
mod archive;
mod blobs;
mod cancel;
mod changes;
mod configuration;
mod confine;
mod create;
mod decompress;
mod digest;
mod error;
mod events;
mod exact;
mod export;
mod extract;
mod index;
mod intake;
mod inventory;
mod layer;
mod manifest;
mod overlay;
mod own_thread;
mod pack;
mod record;
mod recovery;
mod reference;
mod remove;
mod rootfs;
mod skeleton;
mod snapshot;
mod space;
mod store;
mod tar_reader;
pub mod testimage;
mod unpack;
mod walk;
mod writes;

pub use blobs::Blob;
pub use cancel::{Cancel, CancelOnDrop};
pub use changes::{Change, ChangeKind};
pub use configuration::{go_architecture, host_architecture};
pub use create::{Commit, Import};
pub use error::ImageError;
pub use events::ImageEvent;
pub use exact::{pack_exactly, unpack_exactly};
pub use export::Export;
pub use extract::{ExtractError, Extraction};
pub use index::{Image, LoadedImage, Removed};
pub use intake::{Intake, NewImage};
pub use inventory::Held;
pub use own_thread::in_own_thread;
pub use record::LayerTar;
pub use recovery::Recovery;
pub use reference::Reference;
pub use remove::Pruned;
pub use rootfs::{Rootfs, RootfsFile, cleaned};
pub use skeleton::complete_root;
pub use store::ImageStore;
