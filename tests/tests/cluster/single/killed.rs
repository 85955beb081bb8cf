//! A daemon that is killed at random moments while containers are started, stopped and removed.
//!
//! The seed determines the moments. `SHOAL_KILLS` sets the number of kills; for each there are ten
//! starts, so 20 make two hundred.

use super::{Docker, LABEL};
use crate::{
    fixture::{SPARE, cluster},
    traces::{open_files, traces, wait_until_gone},
};
use anyhow::ensure;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use serde_json::{Value, json};
use shoal_common::effort::short_or_long;
use shoal_tests::{Node, Response, WEB_IMAGE, patiently, wait_for};
use std::{
    collections::BTreeSet,
    env,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Duration,
};

const SEED: u64 = 1;

const STARTS_PER_KILL: usize = 10;
/// Number of containers that are started and stopped at the same time.
const AT_ONCE: usize = 4;

/// Slightly longer than a start and a stop take.
const MAX_PAUSE_MS: u64 = 1_000;

/// Files that `shoal net` may have open besides those from before, for requests of the daemon.
const SPARE_FILES: usize = 5;

/// Sends a request again until the daemon answers it. A killed daemon may have done what was asked
/// without an answer. So the status may also be `done`, which says that there is nothing to do.
fn request(node: &Node, method: &str, path: &str, body: &str, [ok, done]: [u16; 2]) -> Response {
    // Uses the API directly, as starting the docker client costs more than the answer.
    let answer = wait_for(path, patiently(), || node.api(method, path, body)).unwrap();
    assert!([ok, done].contains(&answer.status), "{method} {path}: {answer:?}");
    answer
}

fn start(node: &Node, name: &str) {
    let spec = json!({ "Image": WEB_IMAGE, "Labels": { LABEL: "" } }).to_string();
    request(node, "POST", &format!("/containers/create?name={name}"), &spec, [201, 409]);
    request(node, "POST", &format!("/containers/{name}/start"), "", [204, 304]);
    let shown = request(node, "GET", &format!("/containers/{name}/json"), "", [200, 200]);
    let shown: Value = serde_json::from_str(&shown.body).unwrap();
    assert_eq!(shown["State"]["Running"], true, "{name}: {}", shown["State"]);
}

fn remove(node: &Node, name: &str) {
    let path = format!("/containers/{name}?force=true&v=true");
    request(node, "DELETE", &path, "", [204, 404]);
}

fn kill_after(node: &Node, pause: Duration) {
    thread::sleep(pause);
    node.kill_daemon().unwrap();
    node.start_daemon().unwrap();
}

#[test]
fn containers_that_start_and_stop_while_the_daemon_is_killed_leave_nothing() {
    let kills: usize =
        env::var("SHOAL_KILLS").map_or(short_or_long(2, 3), |kills| kills.parse().unwrap());
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let docker = Docker::on(node);
    // The first container on a node starts its data plane, which stays.
    docker.run(&[], &["true"]).ok().unwrap();
    let (before, net) = (traces(node).unwrap(), node.net_pid().unwrap());
    let files = open_files(net);
    docker.start("single-bystander", &["-p", "8083:80"], &[]);
    let pid = docker.inspect("single-bystander", "{{.State.Pid}}");

    let mut random = SmallRng::seed_from_u64(SEED);
    let (begun, started) = (AtomicUsize::new(0), AtomicUsize::new(0));
    thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                loop {
                    let number = begun.fetch_add(1, Ordering::Relaxed);
                    if number >= kills * STARTS_PER_KILL {
                        return;
                    }
                    let name = format!("single-{number}");
                    start(node, &name);
                    started.fetch_add(1, Ordering::Relaxed);
                    let path = format!("/containers/{name}/stop?t=1");
                    request(node, "POST", &path, "", [204, 304]);
                    remove(node, &name);
                }
            });
        }
        for kill in 0..kills {
            let starts = kill * STARTS_PER_KILL + random.random_range(0..STARTS_PER_KILL);
            let pause = Duration::from_millis(random.random_range(0..MAX_PAUSE_MS));
            wait_for("the starts before the next kill", patiently(), || {
                ensure!(started.load(Ordering::Relaxed) >= starts);
                Ok(())
            })
            .unwrap();
            eprintln!("kill {}, {pause:?} after {starts} starts", kill + 1);
            kill_after(node, pause);
        }
    });
    assert_eq!(docker.inspect("single-bystander", "{{.State.Pid}}"), pid, "the same process");
    assert_eq!(node.http_get_patiently("http://127.0.0.1:8083/").unwrap().status, 200);
    docker.ok(&["rm", "-f", "single-bystander"]);
    wait_until_gone(node, &before);
    wait_for("`shoal net` to close its files", patiently(), || {
        let now = open_files(net);
        ensure!(now <= files + SPARE_FILES, "{now} are open, {files} before");
        Ok(())
    })
    .unwrap();
}

#[test]
fn many_containers_start_and_go_together_while_the_daemon_is_killed() {
    // Fewer containers are done sooner, and the kill has to come before that.
    let (many, max_pause_ms) = short_or_long((15, 600), (50, 2_000));
    let cluster = cluster();
    let node = cluster.node(SPARE);
    let docker = Docker::on(node);
    docker.run(&[], &["true"]).ok().unwrap();
    let before = traces(node).unwrap();
    let mut random = SmallRng::seed_from_u64(SEED);
    let names: Vec<String> = (0..many).map(|number| format!("single-{number}")).collect();
    // Calls a function for all containers at once, and kills the daemon meanwhile.
    let mut for_all = |act: fn(&Node, &str)| {
        let pause = Duration::from_millis(random.random_range(0..max_pause_ms));
        thread::scope(|scope| {
            for name in &names {
                scope.spawn(move || act(node, name));
            }
            kill_after(node, pause);
        });
    };
    for_all(start);
    let format = "{{.State.Running}} {{.NetworkSettings.Networks.bridge.IPAddress}}";
    let all: Vec<&str> = names.iter().map(String::as_str).collect();
    let shown = docker.ok(&[&["inspect", "-f", format], &all[..]].concat());
    let running = shown.lines().filter(|line| line.starts_with("true "));
    let addresses: BTreeSet<&str> = running.collect();
    assert_eq!(addresses.len(), many, "each runs and has its own address: {shown}");
    for_all(remove);
    wait_until_gone(node, &before);
}
