//! Prunes while a service has no container.

use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    status::advised,
};
use shoal_tests::patiently;

const PRUNE: &str = "shoal system prune -af --volumes 2>&1; shoal volume prune -af 2>&1";
const HOLDINGS: &str = "echo $(shoal volume ls -q; shoal images --format '{{.Repository}}')";

#[test]
fn a_prune_leaves_what_a_service_without_tasks_needs() {
    let cluster = own_swarm(2);
    let manager = cluster.node(0);
    let worker = cluster.node(1);
    sh(
        manager,
        "shoal service create -d --name db --constraint node.role==worker --mount src=rows,dst=/d \
         shoal-web:1",
    );
    sh_until(manager, "shoal volume where", "rows");
    sh(manager, "shoal service scale -d db=0");
    sh_until(worker, "shoal ps -aq | wc -l", "0");
    sh(worker, "shoal volume create spare; shoal tag shoal-web:1 spare");
    assert_eq!(sh(worker, "shoal volume ls -qf dangling=true"), "spare");
    assert_eq!(worker.api("POST", "/v1.41/volumes/prune", "").unwrap().status, 200);
    sh(worker, PRUNE);
    sh(manager, PRUNE);
    assert_eq!(sh(worker, HOLDINGS), "rows shoal-web");
    assert_eq!(sh(manager, HOLDINGS), "shoal-web");
    sh_fails(worker, "shoal volume rm -f rows", "the service db mounts it");

    manager.stop_daemon().unwrap();
    worker.restart_daemon().unwrap();
    let warnings = sh(worker, "shoal volume prune -af 2>&1 & shoal image prune -af 2>&1; wait");
    assert_eq!(warnings.matches("cannot ask the leader").count(), 2, "{warnings}");
    assert_eq!(sh(worker, HOLDINGS), "rows shoal-web");

    sh_fails(worker, "shoal volume rm rows", "cannot ask the leader");
    sh(worker, "shoal volume rm -f rows");
    manager.start_daemon().unwrap();
    sh_until(manager, "shoal service scale -d db=1", "db");
    sh_until(manager, "shoal status", "is gone from there");
    advised(manager, "volume-unavailable", "service db").follow("shoal volume start-empty *", &[]);
}

#[test]
fn tasks_wait_for_a_shared_volume_that_was_deleted_by_hand() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let delete = |command: &str| {
        cluster.wait_for_tasks("web", 2, patiently()).unwrap();
        sh(node, "shoal service scale -d web=0");
        sh_until(node, "shoal ps -aq | wc -l", "0");
        sh(node, &format!("shoal volume backup pages >pages.tar && {command}"));
        sh(node, "shoal service scale -d web=2");
        sh_until(node, "shoal status", "2 tasks cannot start");
        assert_eq!(sh(node, "shoal ps -aq"), "");
    };
    sh(node, "shoal volume create pages; touch volumes/pages/_data/page");
    sh(
        node,
        "shoal service create -d --name web --replicas 2 --mount src=pages,dst=/d shoal-web:1",
    );

    delete("rm -r volumes/pages");
    advised(node, "volume-unavailable", "service web")
        .follow("shoal volume restore --node * -i FILE *", &[("FILE", "pages.tar")]);
    assert_eq!(sh(node, "ls volumes/pages/_data"), "page");

    delete("rm -r volumes/pages");
    advised(node, "volume-unavailable", "service web").follow("shoal volume start-empty *", &[]);
    cluster.wait_for_tasks("web", 2, patiently()).unwrap();
}
