//! The files of a Compose project on their way into containers. All functions block.
//!
//! | module | content |
//! |---|---|
//! | `tree` | the list of a file or directory, with digests |
//! | `scan` | reads such a list from the disk, and rejects what cannot be sent |
//! | `image` | packs the files as an image |
//! | `merge` | compares the project, the last deployment and a volume; pure |
//! | `sent` | which files that comparison may delete; pure |
//! | `seeded` | applies that comparison to a volume |
//! | `edits` | compares a checkout with a host path |
//! | `report` | what a host has at a path |
#![forbid(unsafe_code)]

mod edits;
mod image;
mod merge;
mod report;
mod scan;
#[cfg(target_os = "linux")]
mod seeded;
mod sent;
mod tree;

pub use edits::DatedFiles;
pub use image::{PackedFiles, REPOSITORY_LABEL};
pub use merge::MergeSummary;
pub use report::{FileIdentity, PathKind, PathReport};
pub use scan::{Budget, ScanError, scan, scan_project};
#[cfg(target_os = "linux")]
pub use seeded::{SeedError, SeededVolume};
pub use sent::{SentFiles, Settlement};
pub use tree::{ROOT, Tree};
