//! `migrate` between two servers. Both are Shoal's, with clusters in memory: the first one stands
//! for Docker.
use crate::fixture::{ok, outcome, shoal};
use shoal_api::{memory::MemorySwarm, testserver::TestServer};

#[test]
fn a_dry_run_changes_nothing_and_a_second_run_finds_nothing_to_do() {
    let [docker, here] = [(); 2].map(|()| TestServer::start(MemorySwarm::three_nodes()).unwrap());
    ok(&docker, &["network", "create", "-d", "overlay", "app"]);
    for (kind, name) in [("config", "conf"), ("secret", "key")] {
        let created = shoal(&docker, &[kind, "create", name, "-"], b"content");
        assert!(created.status.success(), "{created:?}");
    }
    // One task on each node, so that the daemon's node has one, too.
    let create = ["service", "create", "-d", "--replicas", "3", "--network", "app"];
    let given = ["--config", "conf", "--secret", "key", "--name", "web", "-p", "8080:80", "img:1"];
    ok(&docker, &[&create[..], &given].concat());

    let from = docker.host();
    let migrate = ["migrate", "--from", &from];
    let plan = ok(&here, &[&migrate[..], &["--dry-run"]].concat());
    assert!(plan.contains("would create network app"), "{plan}");
    assert!(plan.contains("with the content of /run/secrets/key in container"), "{plan}");
    assert_eq!(ok(&here, &["service", "ls", "-q"]), "");

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("key");
    std::fs::write(&file, "content").unwrap();
    let secret = format!("--secret=key={}", file.display());
    let moved = ok(&here, &[&migrate[..], &[&secret]].concat());
    assert!(moved.contains("take over port 8080"), "{moved}");
    let port = "{{range .Spec.EndpointSpec.Ports}}{{.PublishedPort}}{{end}}";
    assert_eq!(ok(&here, &["service", "inspect", "-f", port, "web"]).trim(), "8080");
    let replicas = "{{.Spec.Mode.Replicated.Replicas}}";
    let replicas = |of| ok(of, &["service", "inspect", "-f", replicas, "web"]);
    assert_eq!((replicas(&here).trim(), replicas(&docker).trim()), ("3", "0"));
    let config = "{{json .Spec.Data}}";
    let contents = [&docker, &here].map(|s| ok(s, &["config", "inspect", "-f", config, "conf"]));
    assert_eq!(contents[0], contents[1]);

    assert!(ok(&here, &migrate).contains("There is nothing to move."));
    let (done, _, refusal) = outcome(&docker, &migrate);
    assert!(!done && refusal.contains("is the daemon to move to"), "{refusal}");
}
