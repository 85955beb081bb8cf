//! Commands for the overlay, over the API of a cluster in memory.
use crate::fixture::outcome;
use shoal_api::{memory::MemorySwarm, testserver::TestServer};

const LIST: &str = "\
NODE      ENDPOINT          HANDSHAKE   ROUND TRIP   LOSS      MTU       RECEIVED         SENT         PATH
beta      192.0.2.2:51820   41s ago     0.25ms       0%        1420      2MB (12.5MB/s)   1kB (0B/s)   direct
gamma     192.0.2.3:51820   -           -            -         -         0B (0B/s)        0B (0B/s)    -
";

#[test]
fn the_other_nodes_are_listed() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    assert_eq!(outcome(&server, &["overlay", "ls"]), (true, LIST.to_owned(), String::new()));
    let (_, json, _) = outcome(&server, &["overlay", "ls", "-o", "json"]);
    let listed: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(listed["Peers"][0]["RoundTripSeconds"], 0.000_25);
}

#[test]
fn a_check_names_the_remedy_and_fails() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let (success, shown, message) = outcome(&server, &["overlay", "check"]);
    let problem = "gamma: 192.0.2.3:51820 does not respond: open port 51820/udp between this node \
        and gamma, in both directions\n";
    assert_eq!(shown, format!("{LIST}{problem}"));
    assert!(!success && message.contains("from alpha to 1 of 2 nodes have problems"), "{message}");
}
