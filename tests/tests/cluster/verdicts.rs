//! Verified updates, with real proxies and servers under load.

mod workers;

use shoal_tests::{BAD_RELEASE, Cluster, Outcome, Shop, web_image};

#[test]
fn a_good_release_passes_and_a_bad_one_is_rolled_back_with_its_figures() {
    let cluster = Cluster::builder().nodes(2).swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let node = cluster.node(0);
    let shoal = |line: &str| node.shoal(&line.split(' ').collect::<Vec<_>>()).unwrap();
    let docker = |line: &str| node.docker(&line.split(' ').collect::<Vec<_>>()).unwrap();

    let options = "--update-failure-action rollback --update-monitor 2s --rollback-monitor 1s";
    let shop = Shop::open(&cluster, "shop", 3, options).unwrap();
    let load = shop.load(1).unwrap();
    // The label comes with the release.
    let good = shoal("service update --label-add shoal.update.verify=true --env-add NEW=1 shop");
    let good = good.ok().unwrap();
    for words in ["verify: step 2", "update completed and verified: new tasks: 0 of "] {
        assert!(good.contains(words), "{good}");
    }
    assert_eq!(load.stop().unwrap().lost, 0);

    let before = cluster.running_tasks("shop").unwrap();
    let load = shop.load(1).unwrap();
    let Outcome { status, stderr, .. } =
        shoal(&format!("service update --env-add {BAD_RELEASE} shop"));
    let requests = load.stop().unwrap();
    assert!(!status.success() && stderr.contains("service rolled back"), "{stderr}");
    // Once the node has judged the task, the proxy resends the requests that it fails.
    assert!((1..200).contains(&requests.lost), "{requests:?}");
    let after = cluster.running_tasks("shop").unwrap();
    assert_eq!((after.len(), after.iter().filter(|task| before.contains(task)).count()), (3, 2));
    for shown in [
        stderr,
        docker("service ps --no-trunc shop").stdout,
        docker("service inspect --pretty shop").stdout,
        shoal("service explain shop").stdout,
        shoal("status").stdout,
    ] {
        let shown = shown.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(shown.contains(" requests failed, against 0 of "), "{shown}");
    }

    let load = shop.load(1).unwrap();
    shoal(&format!(
        "service update -d --update-failure-action continue --env-add {BAD_RELEASE} shop"
    ))
    .ok()
    .unwrap();
    crate::status::advised(node, "update-unverified", "service shop")
        .follow("shoal service rollback *", &[]);
    load.stop().unwrap();
}
