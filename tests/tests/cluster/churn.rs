//! Many short connections on every path.

use shoal_common::effort::short_or_long;
use shoal_tests::{Churn, Cluster, Paths};

#[test]
fn no_connection_needs_a_second_syn_even_if_its_client_changes_nodes() {
    // Even the smaller number uses each of the few ports twice with each ending.
    let count = short_or_long(1_200, 6_000);
    let cluster = Cluster::builder().nodes(2).clients(2).swarm().start().unwrap();
    let paths = Paths::on(&cluster).unwrap();
    for (name, path) in paths.tracked() {
        assert_eq!(path.repeated_syns(count).unwrap(), 0, "{name}");
    }
    // By the second node the client must not meet the sockets that it has closed by the first.
    for to in [paths.published.to, paths.mesh.to] {
        assert_eq!(Churn { to, ..paths.published }.repeated_syns(2 * count).unwrap(), 0, "{to}");
    }
}
