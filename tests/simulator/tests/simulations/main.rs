//! Simulated clusters, from seeds and from scripts.

mod clocks;
mod readiness;
mod replay;
mod scaling;
mod seeded_bugs;
mod seeds;
mod sites;
mod verdicts;
