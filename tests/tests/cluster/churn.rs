//! Many short connections on every path. `cargo xtask bench kernel syns` makes a million on each.

use shoal_tests::{Churn, Cluster, Paths};

#[test]
fn no_connection_needs_a_second_syn() {
    let cluster = Cluster::builder().nodes(2).clients(2).swarm().start().unwrap();
    let paths = Paths::on(&cluster).unwrap();
    for (name, path) in paths.tracked() {
        assert_eq!(path.repeated_syns(6_000).unwrap(), 0, "{name}");
    }
}

#[test]
fn a_client_that_changes_nodes_does_not_meet_its_closed_sockets() {
    let cluster = Cluster::builder().nodes(2).clients(2).swarm().start().unwrap();
    let paths = Paths::on(&cluster).unwrap();
    for to in [paths.published.to, paths.mesh.to] {
        assert_eq!(Churn { to, ..paths.published }.repeated_syns(12_000).unwrap(), 0, "{to}");
    }
}
