//! Tests that drive the whole planner.
mod edits;
mod steps;
