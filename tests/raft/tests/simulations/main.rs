//! Simulated managers, as they are and with seeded bugs.

mod bugs;
mod seeds;

#[test]
#[ignore = "one simulation, which the other tests run in a process of its own"]
fn one_simulation() {
    shoal_raft_tests::simulate_here();
}
