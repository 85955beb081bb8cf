//! Judges each task by what happens to its traffic, relative to its service's other tasks. Pure.
//!
//! ```text
//! eBPF programs ─┐                           ┌─▶ ejections in the eBPF maps
//!                ├─ outcomes ─▶ the judge ─ verdicts
//! both proxies ──┘                           └─▶ both proxies
//! ```

mod channel;
mod contrast;
mod judge;
mod kept;
mod odds;
mod outcomes;
mod overload;
mod pooled;
mod sentence;
mod service;
#[cfg(test)]
mod tests;
mod verdict;

pub use channel::{Channel, Source};
pub use judge::{Judge, Lineup, ROUND, Trouble, TroubleKind};
pub use outcomes::{ANSWER_CLASSES, Clients, Outcomes, Report};
pub use verdict::{Share, Symptom, VERDICT_LIFETIME, Verdict, Verdicts};
