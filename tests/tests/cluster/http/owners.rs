//! Two stacks that name one host.

use super::{LABEL, Proxied, SERVER, attempt, shoal};
use crate::{fixture::Scene, status::advised};

#[test]
fn a_taken_host_is_named_until_it_is_shared_or_exclusive() {
    let proxied = Proxied::on();
    let (cluster, mut scene) = (&*proxied.0, Scene::on(&proxied.0));
    scene.begin("owner", 0, &[LABEL], &SERVER);
    scene.begin("taker", 0, &[LABEL, "--label=shoal.http.path=/pay"], &SERVER);
    let taken =
        || advised(cluster.node(0), "route-faulty", "routes of taker").saying("it has a route");
    for form in ["shoal service update -d --label-add * *", "shoal http enable --exclusive-hosts"] {
        taken().follow(form, &[]);
        shoal(cluster, "service update -d --label-rm shoal.http.share-with owner");
    }
    shoal(cluster, "service update -d --label-add shoal.http.host=own.internal taker");
    let taken =
        attempt(cluster, "service update -d --label-add shoal.http.host=own.internal owner");
    assert!(taken.stderr.contains("service taker has own.internal"), "{taken:?}");
}
