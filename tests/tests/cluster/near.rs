//! A service with `shoal.lb.prefer=near` in two sites.

use crate::fixture::sh;
use anyhow::ensure;
use shoal_tests::{Cluster, Entrance, TwoSites, patiently, wait_for};

const REQUESTS: usize = 20;

#[test]
fn requests_stay_in_their_site_unless_its_task_fails_or_is_overloaded() {
    let cluster = Cluster::builder().nodes(3).clients(1).swarm().start().unwrap();
    let sites = TwoSites::deploy(&cluster).unwrap();
    let expect = |what: &str, entrances: &[Entrance], holds: fn(usize) -> bool| {
        for entrance in entrances {
            wait_for(what, patiently(), || {
                let near = sites.near_responses(*entrance, REQUESTS)?;
                ensure!(holds(near), "{entrance:?}: {near} of {REQUESTS} were near");
                Ok(())
            })
            .unwrap();
        }
    };
    let run = |task, script: &str| cluster.exec(task, script).unwrap().ok().unwrap();

    // The task keeps running, so only the callers notice.
    run(
        &sites.near,
        "killall httpd; while wget -qO- 127.0.0.1 || wget -qO- 127.0.0.1:81; do :; done",
    );
    for entrance in [Entrance::Vip, Entrance::Mesh, Entrance::Route] {
        assert_eq!(sites.near_responses(entrance, REQUESTS).unwrap(), 0, "{entrance:?}");
    }
    expect("the far task", &[Entrance::PublishedPort], |near| near == 0);
    run(&sites.near, "httpd -p 81 -h /www; httpd -p 80 -h /www");
    expect("the near task again", &Entrance::ALL, |near| near == REQUESTS);

    sh(cluster.node(0), "shoal service update -d --label-add shoal.lb.spill-at=4 web");
    run(&sites.caller, "for i in 1 2 3 4 5 6; do (sleep 600 | nc web 80) >/dev/null 2>&1 & done");
    expect("spilling", &[Entrance::Vip, Entrance::PublishedPort], |near| near < REQUESTS);
}
