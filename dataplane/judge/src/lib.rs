//! Judges each task by what happens to its traffic, relative to its service's other tasks. Pure.
//!
//! ```text
//! eBPF programs ─┐                           ┌─▶ ejections in the eBPF maps
//!                ├─ outcomes ─▶ the judge ─ verdicts
//! both proxies ──┘                           └─▶ both proxies
//! ```

mod outcomes;
mod verdict;

pub use outcomes::{ANSWER_CLASSES, Clients, Outcomes, Report};
pub use verdict::{Share, Symptom, VERDICT_LIFETIME, Verdict, Verdicts};
