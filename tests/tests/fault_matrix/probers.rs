//! Reads the logs of the probers, and waits for what they record.

use crate::{
    judge::{self, CLEAN},
    lab::NODES,
};
use anyhow::{Context as _, ensure};
use shoal_tests::{
    patiently,
    probes::{Files, Kind, OUTSIDE, Record, Stream, TIMEOUT, now},
    wait_for,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{ErrorKind, Read as _, Seek as _, SeekFrom},
    thread,
    time::Duration,
};

/// What the prober in each node's container records.
const FROM_CONTAINERS: [Kind; 10] = [
    Kind::Vip,
    Kind::Long,
    Kind::Udp,
    Kind::Big,
    Kind::Mesh,
    Kind::Db,
    Kind::Dns,
    Kind::DnsOut,
    Kind::Out,
    Kind::Machine,
];

pub(crate) struct Probers {
    files: Files,
    /// All streams that must have records.
    pub(crate) streams: BTreeSet<Stream>,
    pub(crate) records: Vec<Record>,
    /// The bytes of each prober's log that are in `records`.
    read: BTreeMap<u8, u64>,
}

impl Probers {
    pub(crate) fn new(files: Files, public_nodes: &[u8]) -> Self {
        let mut streams = BTreeSet::from([Stream { kind: Kind::Machine, node: OUTSIDE }]);
        for node in NODES {
            streams.extend(FROM_CONTAINERS.map(|kind| Stream { kind, node }));
        }
        for &node in public_nodes {
            streams.extend([Kind::Port, Kind::Route].map(|kind| Stream { kind, node }));
        }
        Self { files, streams, records: Vec::new(), read: BTreeMap::new() }
    }

    /// Waits until all streams work, and each lasting connection leads to the next node.
    pub(crate) fn wait_for_calm(&mut self) -> anyhow::Result<()> {
        fs::write(self.files.aim(), "")?;
        wait_for("all probes to succeed", patiently(), || {
            self.read()?;
            let unsteady = judge::unsteady(&self.records, &self.streams, now());
            let names = Vec::from_iter(unsteady.iter().map(Stream::to_string));
            ensure!(names.is_empty(), "these do not: {}", names.join(" "));
            Ok(())
        })?;
        Ok(fs::remove_file(self.files.aim())?)
    }

    /// Waits until no probe has failed for a while, but at most `patience` from the fault's end.
    pub(crate) fn watch_healing(
        &mut self,
        end: Duration,
        patience: Duration,
    ) -> anyhow::Result<()> {
        loop {
            thread::sleep(Duration::from_secs(1));
            self.read()?;
            let failures = self.records.iter().filter(|record| record.has_failed());
            let last = failures.map(|record| record.start).fold(end, Duration::max);
            // A probe that will fail has no record until its timeout.
            if now() > (last + CLEAN + TIMEOUT).min(end + patience) {
                return Ok(());
            }
        }
    }

    /// Adds the records that the probers have written since the last call.
    pub(crate) fn read(&mut self) -> anyhow::Result<()> {
        for node in NODES.into_iter().chain([OUTSIDE]) {
            let mut log = match File::open(self.files.log(node)) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened.context("cannot open a prober's log")?,
            };
            let read = self.read.entry(node).or_default();
            log.seek(SeekFrom::Start(*read))?;
            let mut text = String::new();
            log.read_to_string(&mut text)?;
            for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
                let record = serde_json::from_str(line);
                self.records.push(record.with_context(|| format!("{line:?} is no record"))?);
                *read += line.len() as u64;
            }
        }
        Ok(())
    }
}
