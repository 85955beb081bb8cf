//! The cluster's health and the first use, over the API of a cluster in memory.
use crate::fixture::outcome;
use shoal_api::{memory::MemorySwarm, testserver::TestServer};

#[test]
fn a_healthy_cluster_is_one_line_and_a_fault_fails_with_its_remedy() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let healthy = "The cluster is healthy: 3 of 3 nodes are ready; managers: 1, services: 0, running \
                   tasks: 0\n";
    assert_eq!(outcome(&server, &["status"]), (true, healthy.to_owned(), String::new()));
    let create = ["service", "create", "-d", "--name", "bad", "--restart-condition", "none"];
    let (created, _, error) = outcome(&server, &[&create[..], &["fail:1"]].concat());
    assert!(created, "{error}");
    let (success, shown, _) = outcome(&server, &["status"]);
    assert!(!success);
    assert!(shown.contains("\nCRITICAL: service bad (for "), "{shown}");
    assert!(shown.contains("\n  What to do: "), "{shown}");
    let (success, json, _) = outcome(&server, &["status", "--json"]);
    let status: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((success, &status["Findings"][0]["Object"]), (false, &"service bad".into()));
}

#[test]
fn a_finding_leads_to_its_entry_which_needs_no_daemon() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let create = ["service", "create", "-d", "--restart-condition", "none", "fail:1"];
    let (created, _, error) = outcome(&server, &create);
    assert!(created, "{error}");
    let (_, shown, _) = outcome(&server, &["status"]);
    let command = shown.lines().find_map(|line| line.strip_prefix("  More: shoal ")).unwrap();
    let mut words = vec!["-H", "unix:///nonexistent/shoal.sock"];
    words.extend(command.split(' '));
    let (success, entry, error) = outcome(&server, &words);
    assert!(success, "{error}");
    assert_eq!(entry.lines().next(), words.last().copied());
    assert!(entry.contains("\n  What to do: "), "{entry}");
}

#[test]
fn a_misspelt_finding_code_is_rejected() {
    let server = TestServer::start(MemorySwarm::new()).unwrap();
    let (success, _, error) = outcome(&server, &["status", "--explain", "disk-ful"]);
    assert!(!success && error.contains("no such finding code"), "{error}");
}

#[test]
fn a_service_is_explained_with_each_node() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let create = ["service", "create", "-d", "--name", "web", "--constraint", "node.role==none"];
    let (created, _, error) = outcome(&server, &[&create[..], &["web:1"]].concat());
    assert!(created, "{error}");
    let (success, shown, _) = outcome(&server, &["service", "explain", "web"]);
    assert!(success && shown.starts_with("Service web: 0 of 1 tasks run\n"), "{shown}");
    assert!(shown.contains("\nNo node can take another task:\n"), "{shown}");
    assert_eq!(shown.matches("it does not satisfy node.role==none").count(), 3, "{shown}");
    let (success, _, error) = outcome(&server, &["service", "explain", "none"]);
    assert!(!success && error.contains("service none not found"), "{error}");
}

#[test]
fn a_host_is_checked_before_it_becomes_a_node() {
    let server = TestServer::start(MemorySwarm::new()).unwrap();
    let (success, shown, _) = outcome(&server, &["status"]);
    assert!(success && shown.contains("this node is not in a cluster"), "{shown}");
    let (success, _, error) = outcome(&server, &["init", "--data-path-port", "1024"]);
    assert!(!success && error.contains("another process uses port 1024/udp"), "{error}");
    assert!(error.ends_with("or add --ignore-findings\n"), "{error}");
    let (success, shown, error) = outcome(&server, &["init"]);
    assert!(success, "{error}");
    let line = shown.lines().find(|line| line.ends_with("# as a worker")).unwrap();
    let token = line.split_whitespace().nth(2).unwrap();
    assert!(token.starts_with("SWMTKN-1-") && token.ends_with("@127.0.0.1:2377"), "{line}");

    let other = TestServer::start(MemorySwarm::new()).unwrap();
    let joined = "This node joined a swarm as a worker.\n".to_owned();
    assert_eq!(outcome(&other, &["join", token]), (true, joined, String::new()));
    let (success, _, error) = outcome(&other, &["join", "SWMTKN-1-x"]);
    assert!(!success && error.contains("add a manager"), "{error}");
}

#[test]
fn an_update_that_is_rolled_back_fails_and_is_told() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("shop.yml");
    let deploy = |image: &str| {
        let settings = "update_config: {failure_action: rollback, monitor: 200ms}, \
                        rollback_config: {monitor: 200ms}";
        let text = format!("services:\n  web:\n    image: {image}\n    deploy: {{{settings}}}\n");
        std::fs::write(&file, text).unwrap();
        let deploy = ["stack", "deploy", "--detach=false", "--resolve-image", "never", "-c"];
        outcome(&server, &[&deploy[..], &[file.to_str().unwrap(), "shop"]].concat())
    };
    let (success, _, error) = deploy("web:1");
    assert!(success, "{error}");
    let update = ["service", "update", "--image", "fail:3", "shop_web"];
    for (success, _, error) in [deploy("fail:2"), outcome(&server, &update)] {
        assert!(!success && error.contains("service rolled back"), "{error}");
        assert!(error.contains("shoal service explain shop_web"), "{error}");
    }
    for command in [&["status"][..], &["service", "explain", "shop_web"]] {
        let (_, shown, _) = outcome(&server, command);
        assert!(shown.contains("the update was rolled back: task shop_web.1."), "{shown}");
    }
    for command in [&["update", "--image", "web:2"][..], &["rollback"]] {
        let (success, _, error) =
            outcome(&server, &[&["service"], command, &["shop_web"]].concat());
        assert!(success, "{command:?}: {error}");
    }
}
