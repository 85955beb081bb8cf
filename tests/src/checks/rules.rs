//! Decides which log lines and drops fail a test. Pure.

use memchr::{memchr, memmem, memrchr};
use shoal_common::repairs::{self, Repaired};
use shoal_maps::{DROP_REASONS, DropReason as LbDrop};
use shoal_overlay::DropReason as OverlayDrop;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, mem,
};

const LB_DROPS: &str = "shoal_lb_drops_total";
const OVERLAY_DROPS: &str = "shoal_overlay_drops_total";
/// Follows the time at the start of a line.
const ERROR_LEVEL: &str = " ERROR ";
const PANIC: &str = " panicked at ";

/// Drops that any test may cause.
const ORDINARY_DROPS: &[Dropped] = &[
    // The load balancer holds a connection for a task, or tries another task.
    Dropped::Lb(LbDrop::Waiting),
    Dropped::Lb(LbDrop::Retried),
    // Packets are under way while a task starts or stops, and each node learns of that at another
    // time.
    Dropped::Lb(LbDrop::NoEndpoint),
    Dropped::Lb(LbDrop::NoBackend),
    Dropped::Lb(LbDrop::BadEncapsulation),
    Dropped::Overlay(OverlayDrop::NoPeer),
    Dropped::Overlay(OverlayDrop::SourceNotAllowed),
    // A container that is being detached can send after its address has left the maps.
    Dropped::Lb(LbDrop::SpoofedSource),
    // Late segments of closed connections, and the host's own multicast on `shoal-host`.
    Dropped::Lb(LbDrop::NoFlow),
    // Each new container's kernel announces its multicast groups.
    Dropped::Lb(LbDrop::Unroutable),
    // Senders discover the path's MTU by this drop.
    Dropped::Lb(LbDrop::TooBig),
    // A node that joins calls its peers before they have its key. Its path probes then count as not
    // authentic.
    Dropped::Overlay(OverlayDrop::UnknownPeer),
    Dropped::Overlay(OverlayDrop::NotAuthentic),
    Dropped::Overlay(OverlayDrop::RelayDenied),
    Dropped::Overlay(OverlayDrop::NoEndpoint),
    // Handshakes cross or are repeated, and messages outlast their sessions.
    Dropped::Overlay(OverlayDrop::UnknownSession),
    Dropped::Overlay(OverlayDrop::Replayed),
    // A node that waits for a CPU looks like a dead peer or a full line, and its own queues fill.
    Dropped::Overlay(OverlayDrop::NoAnswer),
    Dropped::Overlay(OverlayDrop::QueueFull),
    Dropped::Overlay(OverlayDrop::UnderLoad),
    Dropped::Overlay(OverlayDrop::LineFull),
];
/// The kernel's WireGuard gives no reasons, so these include the ordinary drops.
const KERNEL_REASONS: &str = "reason=\"kernel_";

/// Why a node dropped a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dropped {
    /// A reason of `shoal_lb_drops_total`.
    Lb(LbDrop),
    /// A reason of `shoal_overlay_drops_total`.
    Overlay(OverlayDrop),
}

/// What a test has declared. None of it has to happen.
#[derive(Debug, Default)]
pub(super) struct Expected {
    /// Parts of log lines.
    pub(super) errors: Vec<&'static str>,
    pub(super) drops: Vec<Dropped>,
    pub(super) repairs: Vec<Repaired>,
    /// Drops that earlier tests have declared and may still cause, the oldest first.
    late_drops: Vec<Dropped>,
}

/// What one node has recorded up to some moment.
#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) lines: Vec<Line>,
    /// Dropped packets by series. It lacks the counters that the node did not report.
    pub(super) drops: BTreeMap<String, u64>,
}

/// A log line about an error, a panic or a repair. Its time tells it from a repetition.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Line {
    file: String,
    text: String,
}

/// Something that fails a test.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Violation<'a> {
    Error(&'a Line),
    Repair(&'a Line),
    Drops { series: &'a str, packets: u64 },
}

/// Returns what has happened since `before` and is not expected. `None` stands for a new node.
pub(super) fn violations<'a>(
    before: Option<&Record>,
    now: &'a Record,
    expected: &Expected,
) -> Vec<Violation<'a>> {
    let mut found = Vec::new();
    // Lines are compared by content, because a process shortens its log in place.
    let known: BTreeSet<&Line> = before.iter().flat_map(|record| &record.lines).collect();
    for line in now.lines.iter().filter(|line| !known.contains(line)) {
        if line.text.contains(repairs::LOG_MESSAGE) {
            if !expected.allows_repair(line) {
                found.push(Violation::Repair(line));
            }
        } else if !expected.allows_error(line) {
            found.push(Violation::Error(line));
        }
    }
    for (series, total) in &now.drops {
        let earlier = before.map_or(Some(0), |record| record.drops.get(series).copied());
        // Without an earlier reading, the packets may belong to another test.
        let Some(earlier) = earlier else { continue };
        // A counter starts again at zero with its process.
        let packets = total.saturating_sub(earlier);
        if packets > 0 && !expected.allows_drops(series) {
            found.push(Violation::Drops { series, packets });
        }
    }
    found
}

/// Finds the errors, panics and repairs in a log. Debug logs are long, so it searches for them
/// instead of parsing each line.
pub(super) fn notable_lines(file: &str, log: &[u8]) -> Vec<Line> {
    let mut by_start = BTreeMap::new();
    for mark in [ERROR_LEVEL, PANIC, repairs::LOG_MESSAGE] {
        for position in memmem::find_iter(log, mark) {
            let start = memrchr(b'\n', &log[..position]).map_or(0, |newline| newline + 1);
            let is_quoted = mark == ERROR_LEVEL && log[start..position].contains(&b' ');
            // A line without an end is still being written, or its disk is full.
            let Some(length) = memchr(b'\n', &log[start..]) else { continue };
            if !is_quoted {
                by_start.insert(start, String::from_utf8_lossy(&log[start..start + length]));
            }
        }
    }
    let texts = by_start.into_values();
    texts.map(|text| Line { file: file.to_owned(), text: text.into_owned() }).collect()
}

/// Finds the counters of dropped packets in the text of `/metrics`.
pub(super) fn drops(metrics: &str) -> BTreeMap<String, u64> {
    let mut found = BTreeMap::new();
    for line in metrics.lines() {
        if (line.starts_with(LB_DROPS) || line.starts_with(OVERLAY_DROPS))
            && let Some((series, value)) = line.rsplit_once(' ')
            && let Ok(packets) = value.parse()
        {
            found.insert(series.to_owned(), packets);
        }
    }
    found
}

impl Record {
    /// Takes the counters of these reasons from a later reading, so that drops up to then do not
    /// count.
    pub(super) fn skip_drops(&mut self, reasons: &[Dropped], later: &BTreeMap<String, u64>) {
        for series in reasons.iter().map(|reason| reason.series()) {
            match later.get(&series) {
                Some(packets) => self.drops.insert(series, *packets),
                None => self.drops.remove(&series),
            };
        }
    }
}

impl Expected {
    /// Forgets a test's declarations. Returns its drops, which stay allowed until
    /// [`Expected::end_late_drops`].
    pub(super) fn next_test(&mut self) -> Vec<Dropped> {
        self.errors.clear();
        self.repairs.clear();
        self.late_drops.extend(&self.drops);
        mem::take(&mut self.drops)
    }

    /// Takes the oldest result of [`Expected::next_test`].
    pub(super) fn end_late_drops(&mut self, reasons: &[Dropped]) {
        self.late_drops.drain(..reasons.len());
    }

    fn allows_error(&self, line: &Line) -> bool {
        self.errors.iter().any(|text| line.text.contains(text))
    }

    fn allows_repair(&self, line: &Line) -> bool {
        self.repairs.iter().any(|kind| line.text.contains(&format!(" kind=\"{}\"", kind.name())))
    }

    fn allows_drops(&self, series: &str) -> bool {
        let mut reasons = ORDINARY_DROPS.iter().chain(&self.drops).chain(&self.late_drops);
        series.contains(KERNEL_REASONS) || reasons.any(|reason| reason.series() == series)
    }
}

impl Dropped {
    fn series(self) -> String {
        match self {
            Self::Lb(reason) => {
                let entry = DROP_REASONS.iter().find(|(listed, _)| *listed == reason);
                let (_, name) = entry.expect("every reason has a name");
                format!("{LB_DROPS}{{reason=\"{name}\"}}")
            }
            Self::Overlay(reason) => format!("{OVERLAY_DROPS}{{reason=\"{}\"}}", reason.name()),
        }
    }
}

impl From<LbDrop> for Dropped {
    fn from(reason: LbDrop) -> Self {
        Self::Lb(reason)
    }
}

impl From<OverlayDrop> for Dropped {
    fn from(reason: OverlayDrop) -> Self {
        Self::Overlay(reason)
    }
}

impl fmt::Display for Violation<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Error(line) => write!(formatter, "error in {}: {}", line.file, line.text),
            Self::Repair(line) => write!(formatter, "repair in {}: {}", line.file, line.text),
            Self::Drops { series, packets } => write!(formatter, "{series} rose by {packets}"),
        }
    }
}

#[cfg(test)]
mod tests;
