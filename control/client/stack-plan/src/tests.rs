//! Tests that drive the whole planner.
mod steps;
