use super::{is_told, three_managers};
use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    managers::{leader, whole},
    status::advised,
};
use shoal_tests::{Inbox, provided, start_logging};
use std::{net::TcpListener, thread::sleep, time::Duration};

const STUCK: &str =
    "shoal service create -d --name stuck --constraint node.labels.no==where shoal-web:1";

#[test]
fn each_kind_of_receiver_gets_a_finding_and_its_end_while_another_one_hangs() {
    let Some(program) = provided("SHOAL_ALERTMANAGER", "a real Alertmanager") else { return };
    let cluster = own_swarm(1);
    let (one, inbox) = (cluster.node(0), Inbox::start(&cluster).unwrap());
    sh(one, "echo '{route: {receiver: none}, receivers: [{name: none}]}' >am.yml");
    // Debian's build reads its templates at a fixed path. The mount is in the node's own namespace.
    let share = program.with_file_name("../share");
    sh(
        one,
        &format!("mount -t overlay -o lowerdir={}:/usr/share share /usr/share", share.display()),
    );
    let mut alertmanager = one.command(program);
    alertmanager.args(["--web.listen-address=127.0.0.1:9093", "--cluster.listen-address="]);
    alertmanager.arg("--config.file").arg(one.data_root().join("am.yml"));
    start_logging(
        alertmanager.arg("--storage.path").arg(one.data_root().join("am")),
        &one.data_root().join("am.log"),
    )
    .unwrap();
    let listed = "curl -sS --noproxy '*' http://127.0.0.1:9093/api/v2/alerts?filter=alertname=no-suitable-node";
    sh_until(one, listed, "[]");
    let _deaf = one.in_network(|| TcpListener::bind("127.0.0.1:9094")).unwrap().unwrap();
    let [hook, topic] = ["hook", "topic"].map(|path| inbox.url(path));
    sh_fails(one, "shoal alert add wrong --webhook hooks.example/x", "begins with http");
    sh(one, &format!(
        "add() {{ shoal alert add --delay 1s \"$@\"; }}; add hook --webhook - <<<{hook}; add phone --ntfy {}
         add am --alertmanager http://127.0.0.1:9093/; add deaf --webhook http://127.0.0.1:9094/precious
         shoal alert mute stuck --for 1h; {STUCK}",
        topic.replace("//", "//:token@")
    ));
    advised(one, "no-suitable-node", "service stuck");
    sleep(Duration::from_secs(3));
    assert_eq!(inbox.course("no-suitable-node"), "");
    sh(one, "shoal alert unmute stuck");
    is_told(&inbox, "no-suitable-node", "firing");
    sh_until(one, listed, "service stuck");
    let failed = advised(one, "alert-failed", "receiver deaf").saying("timed out");
    let (head, body) = inbox.requests("topic").remove(0);
    assert!(
        head.contains("priority: urgent")
            && head.contains("Basic OnRva2Vu")
            && body.contains("Remedy: "),
        "{head}{body}"
    );
    assert!(
        !format!("{}{}{}", failed.finding, sh(one, "shoal alert ls"), one.logs())
            .contains("precious")
    );
    sh(
        one,
        &format!("shoal service rm stuck; shoal alert add deaf --webhook {}", inbox.url("other")),
    );
    failed.follow("shoal alert test *", &[]);
    is_told(&inbox, "no-suitable-node", "firing resolved");
    sh_until(one, &format!("{listed} | cut -c1-2"), "[]");
}

#[test]
fn a_lost_quorum_is_reported_and_ends_the_heartbeat_and_the_next_leader_repeats_no_alert() {
    let cluster = three_managers();
    let inbox = Inbox::start(&cluster).unwrap();
    let [hook, pulse] = ["hook", "pulse"].map(|path| inbox.url(path));
    sh(
        cluster.node(0),
        &format!(
            "shoal alert add hook --delay 2s --webhook {hook}; shoal alert add pulse --delay 1s --heartbeat {pulse}; {STUCK}"
        ),
    );
    sh_until(cluster.node(0), "shoal alert ls --format '{{.Name}} {{.Firing}}'", "hook 1");
    let first = leader(&cluster, 0).unwrap();
    let [lost, also, left] = [0, 1, 2].map(|step| cluster.node((first + step) % 3));
    [lost, also].iter().for_each(|node| node.kill_daemon().unwrap());
    sleep(Duration::from_millis(500));
    let beats = inbox.requests("pulse").len();
    is_told(&inbox, "quorum-lost", "firing");
    assert!(beats > 0 && inbox.requests("pulse").len() == beats);
    left.restart_daemon().unwrap();
    [also, lost].iter().for_each(|node| node.start_daemon().unwrap());
    whole(&cluster);
    is_told(&inbox, "quorum-lost", "firing resolved");
    assert!(inbox.requests("pulse").len() > beats);
    assert_eq!(inbox.course("no-suitable-node"), "firing");
}
