//! The servers that several benchmarks call, images that contain them, and a comparison of two paths.

use crate::report::{Aim, Row, middle};
use anyhow::Context as _;
use shoal_images::testimage::busybox_archive;
use shoal_tests::{Outcome, busybox};
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Ports of the servers: iperf3, accepting and closing, and answering [`TRANSFER_BYTES`] bytes.
pub(crate) const IPERF_PORT: u16 = 5201;
pub(crate) const ACCEPT_PORT: u16 = 5202;
pub(crate) const TRANSFER_PORT: u16 = 5204;
/// This transfer takes some milliseconds, so that the other cost of a request does not matter.
pub(crate) const TRANSFER_BYTES: usize = 4 << 20;

/// Returns the run with the median ratio. Each run measures Shoal and the peer in turn. Shoal is
/// first in half of the runs.
pub(crate) fn compare(
    what: String,
    unit: &'static str,
    least: f64,
    runs: usize,
    measure: impl Fn(bool) -> anyhow::Result<[f64; 2]>,
) -> anyhow::Result<Row> {
    let run = |run| measure(run % 2 == 0).with_context(|| format!("{what}, run {run}"));
    let [ours, peer] = middle((0..runs).map(run).collect::<anyhow::Result<_>>()?)?;
    Ok(Row { what, unit, ours, aim: Aim::Ratio { peer, least } })
}

/// Builds an image with busybox, this program and others, and the libraries they need.
pub(crate) fn image_with(name: &str, others: &[&Path], command: &str) -> anyhow::Result<Vec<u8>> {
    let me = env::current_exe()?;
    let mut files = vec![("usr/bin/shoal-bench".to_owned(), fs::read(&me)?)];
    let mut libraries = libraries(&me)?;
    for other in others {
        let inside = format!("usr/bin/{}", other.file_name().unwrap_or_default().display());
        files.push((inside, fs::read(other)?));
        libraries.extend(self::libraries(other)?);
    }
    libraries.sort();
    libraries.dedup();
    for library in libraries {
        let inside = library.to_string_lossy().trim_start_matches('/').to_owned();
        files.push((inside, fs::read(&library)?));
    }
    let files: Vec<(&str, &[u8], u32)> =
        files.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice(), 0o755)).collect();
    busybox_archive(busybox()?, name, &["/bin/sh", "-c", command], &files)
        .context("the benchmark's image cannot be made")
}

/// Returns a program's shared libraries and its loader, as listed by ldd.
fn libraries(program: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let listing = Outcome::of(Command::new("ldd").arg(program))?.ok()?;
    let paths = listing.split_whitespace().filter(|word| word.starts_with('/'));
    Ok(paths.map(PathBuf::from).collect())
}
