//! Requests between services, with grpcio, gunicorn and nginx. The containers have this machine's programs.

mod trouble;

use crate::fixture::{Scene, cluster};
use anyhow::ensure;
use shoal_test_support::timing;
use shoal_tests::{Cluster, LbDrop, Repaired, RunningTask, patiently, provided, wait_for};
use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

const PYTHON: &str = "/usr/bin/python3 -B /mesh/app.py";
/// It exits at its signal, whatever it is doing, and has no health check.
const GUNICORN: [&str; 3] = [
    "sh",
    "-c",
    "trap 'exit 0' TERM; /usr/bin/python3 -B -m gunicorn --chdir /mesh -b '[::]:8000' -b '[::]:9000' \
     --threads 8 --keep-alive 75 --worker-tmp-dir /dev/shm app:wsgi & wait",
];
const HTTP: &str = "--label=shoal.http.ports=8000";

/// How often each answer came.
type Answers = BTreeMap<String, usize>;

/// Creates a service whose tasks are named by their slots.
fn service(
    scene: &mut Scene<'_>,
    name: &str,
    replicas: usize,
    options: &[&str],
    command: &[&str],
) -> Vec<RunningTask> {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("mesh").canonicalize().unwrap();
    let libraries = ["/usr", "/lib", "/lib64"].into_iter().filter(|path| Path::new(path).exists());
    let binds = libraries.map(|path| (path, path)).chain([(files.to_str().unwrap(), "/mesh")]);
    let binds =
        Vec::from_iter(binds.map(|(from, to)| format!("--mount=type=bind,src={from},dst={to},ro")));
    let fixed =
        ["--hostname={{.Service.Name}}-{{.Task.Slot}}", "--init", "--mount=type=tmpfs,dst=/tmp"];
    let all = binds.iter().map(String::as_str).chain(fixed).chain(options.iter().copied());
    scene.service(name, replicas, &Vec::from_iter(all), command)
}

fn caller(scene: &mut Scene<'_>, name: &str, network: &str) -> RunningTask {
    service(scene, name, 1, &["--network", network], &["sleep", "3600"]).remove(0)
}

fn client(cluster: &Cluster, task: &RunningTask, arguments: &str) -> Child {
    let mut docker = cluster.node(task.node).docker_command();
    docker
        .args(["exec", "-i", &task.container])
        .args(PYTHON.split(' ').chain(arguments.split(' ')));
    docker.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

fn answers(client: Child) -> Answers {
    serde_json::from_slice(&client.wait_with_output().unwrap().stdout).unwrap()
}

fn ask(cluster: &Cluster, task: &RunningTask, what: &str) -> Answers {
    answers(client(cluster, task, &format!("ask {what}")))
}

/// Waits until the requests of one connection reach so many tasks, and all are answered.
#[track_caller]
fn spread(cluster: &Cluster, task: &RunningTask, to: &str, tasks: usize) -> Answers {
    wait_for(&format!("answers of {tasks} tasks at {to}"), patiently(), || {
        let answers = ask(cluster, task, &format!("{to} 60"));
        ensure!(answers.len() == tasks && answers.keys().all(|a| a.contains(' ')), "{answers:?}");
        Ok(answers)
    })
    .unwrap()
}

/// Runs `change` while a client asks all the time, and expects an answer to each request.
#[track_caller]
fn without_loss(cluster: &Cluster, task: &RunningTask, to: &str, change: impl FnOnce()) {
    let run = |script| cluster.exec(task, script)?.ok();
    run("rm -f /tmp/stop /tmp/asking").unwrap();
    // It is detached, since the daemon may be restarted.
    let asking = format!("{PYTHON} ask {to} 0 POST /?0.05 >/tmp/answers");
    let detached = ["exec", "-d", &task.container, "sh", "-c", &asking];
    cluster.node(task.node).docker(&detached).unwrap().ok().unwrap();
    wait_for("the first request", patiently(), || run("test -e /tmp/asking")).unwrap();
    change();
    run("sleep 0.5; touch /tmp/stop").unwrap();
    let read = || Ok(serde_json::from_str(&run("cat /tmp/answers")?)?);
    let answers: Answers = wait_for("the client's end", patiently(), read).unwrap();
    assert!(answers.keys().all(|answer| answer.contains(' ')), "{answers:?}");
}

fn update(scene: &Scene<'_>, arguments: &str) {
    let all = ["service", "update", "-d"].into_iter().chain(arguments.split(' '));
    scene.docker(&Vec::from_iter(all));
}

#[test]
fn the_calls_of_one_grpc_channel_reach_all_tasks_and_new_ones() {
    let cluster = &cluster();
    let mut scene = Scene::on(cluster);
    scene.network("calls", &[]);
    let command = Vec::from_iter(PYTHON.split(' ').chain(["grpc_server"]));
    let before = service(&mut scene, "rpc", 3, &["--network=calls"], &command);
    let task = caller(&mut scene, "rpc-client", "calls");
    update(&scene, "--label-add shoal.http.ports=50051 rpc");
    wait_for("the label at the caller's node", patiently(), || {
        let trace =
            cluster.node(task.node).shoal(&["lb", "trace", "rpc-client", "rpc:50051"])?.ok()?;
        ensure!(trace.contains("proxy has it"), "{trace}");
        Ok(())
    })
    .unwrap();
    let mut channel = client(cluster, &task, "grpc_client rpc:50051");
    let mut lines = BufReader::new(channel.stdout.take().unwrap()).lines();
    for tasks in [3, 5] {
        scene.docker(&["service", "scale", "-d", &format!("rpc={tasks}")]);
        wait_for("an even share for each task", patiently(), || {
            writeln!(channel.stdin.as_ref().unwrap(), "{}", tasks * 50)?;
            let mut answers: Answers = serde_json::from_str(&lines.next().unwrap()?)?;
            let others = ["NOT_FOUND: not here", "echoed"].map(|other| answers.remove(other));
            assert!(
                others == [Some(1); 2] && answers.keys().all(|a| a.starts_with("rpc-")),
                "{answers:?}"
            );
            ensure!(
                answers.len() == tasks && answers.values().all(|n| (35..=65).contains(n)),
                "{answers:?}"
            );
            Ok(())
        })
        .unwrap();
    }
    drop(channel.stdin.take());
    assert!(channel.wait().unwrap().success());
    let after = scene.tasks("rpc", 5);
    assert!(before.iter().all(|task| after.contains(task)), "the label has replaced a task");
}

#[test]
fn kept_connections_of_nginx_reach_new_tasks_and_lose_nothing_in_an_update() {
    let Some(nginx) = provided("SHOAL_NGINX", "nginx between services") else { return };
    let cluster = &cluster();
    let mut scene = Scene::on(cluster);
    scene.network("kept", &[]);
    service(&mut scene, "kept-api", 2, &["--network=kept", HTTP], &GUNICORN);
    let mount = format!("--mount=type=bind,src={},dst=/nginx,ro", nginx.display());
    let command = ["/nginx", "-e", "stderr", "-c", "/mesh/nginx.conf"];
    let command = ["sh", "-c", &format!("echo root:x:0: >>/etc/group; exec {}", command.join(" "))];
    let front =
        service(&mut scene, "kept-front", 1, &["--network=kept", &mount], &command).remove(0);
    let task = caller(&mut scene, "kept-client", "kept");
    let address = front.address_on(&cluster.network_id("kept").unwrap()).unwrap();
    let seen = spread(cluster, &task, "kept-front 80", 2);
    assert!(seen.keys().all(|answer| answer.ends_with(&format!(" {address}"))), "{seen:?}");
    without_loss(cluster, &task, "kept-front 80", || {
        update(&scene, "--replicas 3 kept-api");
        spread(cluster, &task, "kept-front 80", 3);
        let old = scene.tasks("kept-api", 3);
        // Idle connections of other clients do not hold the update up.
        for old in &old {
            let idle = format!("sleep 100 | nc {} 8000 >/dev/null 2>&1 &", old.addresses[0].1);
            cluster
                .node(task.node)
                .docker(&["exec", "-d", &task.container, "sh", "-c", &format!("{idle} wait")])
                .unwrap();
        }
        let began = Instant::now();
        update(&scene, "--force --update-order start-first kept-api");
        wait_for("new tasks", patiently(), || {
            let now = cluster.running_tasks("kept-api")?;
            ensure!(now.len() == 3 && now.iter().all(|task| !old.contains(task)));
            ensure!(old.iter().all(|task| !Path::new(&format!("/proc/{}", task.pid)).exists()));
            Ok(())
        })
        .unwrap();
        timing::at_most(began.elapsed(), Duration::from_secs(60), "the update");
        spread(cluster, &task, "kept-front 80", 3);
        update(&scene, "--label-rm shoal.http.ports kept-api");
        spread(cluster, &task, "kept-api 8000", 1);
    });
}

#[test]
fn only_the_labels_ports_are_balanced_by_request_in_both_families_and_canaries_get_their_share() {
    let cluster = &cluster();
    let mut scene = Scene::on(cluster);
    scene.network("both", &["--ipv6"]);
    service(&mut scene, "both-api", 2, &["--network=both", HTTP], &GUNICORN);
    let task = caller(&mut scene, "both-client", "both");
    let names = cluster.exec(&task, "nslookup both-api").unwrap().stdout;
    let vips = shoal_tests::nslookup(&names);
    assert_eq!(vips.len(), 2, "{names}");
    for vip in vips {
        spread(cluster, &task, &format!("{vip} 8000"), 2);
        spread(cluster, &task, &format!("{vip} 9000"), 1);
        let peer = answers(client(cluster, &task, &format!("peer {vip} 8000")));
        assert_eq!(peer, [(format!("{vip} 8000"), 1)].into());
    }
    let labels =
        ["--label=shoal.lb.canary-of=both-api", "--label=shoal.lb.canary-header=X-Try=yes"];
    service(&mut scene, "both-next", 1, &[&labels[..], &["--network=both"]].concat(), &GUNICORN);
    let of_canary = |what: &str, expected: std::ops::RangeInclusive<usize>| {
        wait_for("the canary's share", patiently(), || {
            let answers = ask(cluster, &task, &format!("both-api 8000 200 GET /{what}"));
            let own = answers.iter().filter(|(answer, _)| answer.starts_with("both-next"));
            ensure!(expected.contains(&own.map(|(_, count)| count).sum()), "{answers:?}");
            Ok(())
        })
        .unwrap();
    };
    of_canary(" x-try=yes", 200..=200);
    of_canary(" x-try=no", 0..=0);
    update(&scene, "--label-add shoal.lb.canary-weight=25 both-next");
    of_canary("", 35..=65);
}

/// The process of a node's proxy between services.
fn proxy(cluster: &Cluster, node: usize) -> u32 {
    let is_it = |pid: &u32| {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        line.contains("mesh.sock") && status.contains("CapEff:\t0000000000000000")
    };
    cluster.node(node).processes().unwrap().into_iter().filter(is_it).max().expect("a proxy")
}

#[test]
fn a_policy_holds_with_the_proxy_and_without_it_and_the_proxy_outlives_its_daemon() {
    let cluster = &Cluster::builder().nodes(2).swarm().start().unwrap();
    cluster.expect_drops(LbDrop::Denied);
    cluster.expect_drops(LbDrop::OtherNetwork);
    cluster.expect_drops(LbDrop::Internal);
    cluster.expect_repair(Repaired::Process);
    cluster.expect_error("its process was lost");
    cluster.expect_error("requests between services are not balanced");
    cluster.load_image(&shoal_tests::web_image().unwrap()).unwrap();
    let mut scene = Scene::on(cluster);
    scene.network("app", &[]);
    scene.network("other", &["--internal"]);
    let policy = "--label=shoal.policy.allow-from=web,stranger,reader:8000 GET /open,scraper:9000";
    let tasks = service(&mut scene, "api", 2, &["--network=app", HTTP, policy], &GUNICORN);
    let here = format!("--constraint=node.hostname=={}", cluster.node(1).name());
    let [web, reader, scraper] = ["web", "reader", "scraper"].map(|name| {
        service(&mut scene, name, 1, &["--network=app", &here], &["sleep", "3600"]).remove(0)
    });
    let stranger = caller(&mut scene, "stranger", "other");
    let one = |task: &RunningTask, what: &str| ask(cluster, task, what).into_keys().next().unwrap();
    spread(cluster, &web, "api 8000", 2);
    let allowed = ask(cluster, &reader, "api 8000 20 GET /open/a");
    assert!(allowed.len() == 2 && allowed.keys().all(|a| a.starts_with("api-")), "{allowed:?}");
    for request in ["POST /open", "GET /", "GET /opener", "GET /open/../secret"] {
        let answer = one(&reader, &format!("api 8000 1 {request}"));
        assert!(["403", "400"].contains(&&*answer), "{request}: {answer}");
    }
    assert!(one(&scraper, "api 9000 1").starts_with("api-"));
    assert_eq!([one(&scraper, "api 8000 1"), one(&reader, "api 9000 1")], ["PermissionError"; 2]);
    assert_eq!(
        one(&stranger, &format!("{} 8000 1", cluster.vip("api", "app").unwrap())),
        "OSError"
    );
    for task in &tasks {
        let address = task.addresses[0].1;
        assert_eq!(one(&reader, &format!("{address} 8000 1 GET /open")), "PermissionError");
        // A process outside the containers' cgroup passes the hook at `connect()`, as a raw socket does.
        // It must not be in the proxy's cgroup either.
        let reaches = |task: &RunningTask| {
            let group =
                shoal_lb::cgroup_root().unwrap().join(format!("shoal-mesh-test-{}", task.pid));
            fs::create_dir(&group).unwrap();
            let script = format!(
                "echo $$ >{}/cgroup.procs; exec nsenter -t {} -n curl -qso /dev/null --noproxy '*' -m 2 http://{address}:8000/",
                group.display(),
                task.pid
            );
            let status = Command::new("sh").args(["-c", &script]).status();
            fs::remove_dir(group).unwrap();
            status.unwrap().success()
        };
        assert_eq!([reaches(&web), reaches(&reader)], [true, false]);
    }

    let node = cluster.node(1);
    let next = cluster.next_version().unwrap();
    without_loss(cluster, &web, "api 8000", || {
        let first = proxy(cluster, 1);
        node.restart_daemon().unwrap();
        spread(cluster, &web, "api 8000", 2);
        assert_eq!(proxy(cluster, 1), first);
        node.upgrade_daemon(&next).unwrap();
        wait_for("the old proxy's end", patiently(), || {
            ensure!(!node.processes()?.contains(&first));
            Ok(())
        })
        .unwrap();
    });
    spread(cluster, &web, "api 8000", 2);
    let pid = proxy(cluster, 1).to_string();
    let supervisor = node.pid_of("supervisor").unwrap().to_string();
    let kill = |signal: &str, pid: &str| {
        assert!(Command::new("kill").args([signal, pid]).status().unwrap().success())
    };
    node.stop_daemon().unwrap();
    // It would replace the stopped supervisor.
    let watchdog = wait_for("a watchdog", patiently(), || node.pid_of("watchdog"));
    let watchdog = watchdog.unwrap().to_string();
    kill("-STOP", &watchdog);
    kill("-STOP", &supervisor);
    kill("-KILL", &pid);
    // Without a daemon there is no `docker exec`.
    let vip = cluster.vip("api", "app").unwrap();
    let cgroup = fs::read_to_string(format!("/proc/{}/cgroup", web.pid)).unwrap();
    let cgroup = shoal_lb::cgroup_root()
        .unwrap()
        .join(cgroup.lines().find_map(|l| l.strip_prefix("0::/")).unwrap());
    let from = |task: &RunningTask| {
        let script = format!(
            "echo $$ >{}/cgroup.procs; exec nsenter -t {} -m -n {PYTHON} ask {vip} 8000 20 GET /open",
            cgroup.display(),
            task.pid
        );
        let child = Command::new("sh").args(["-c", &script]).stdout(Stdio::piped()).spawn();
        Vec::from_iter(answers(child.unwrap()).into_keys())
    };
    let whole = from(&web);
    assert!(whole.len() == 1 && whole[0].starts_with("api-"), "{whole:?}");
    assert_eq!(from(&reader), ["PermissionError"]);
    kill("-CONT", &supervisor);
    kill("-CONT", &watchdog);
    wait_for("the supervisor's proxy", patiently(), || {
        let tasks = from(&web);
        ensure!(tasks.len() == 2 && tasks.iter().all(|task| task.starts_with("api-")), "{tasks:?}");
        Ok(())
    })
    .unwrap();
    node.start_daemon().unwrap();
    spread(cluster, &web, "api 8000", 2);

    update(&scene, "--label-rm shoal.policy.allow-from api");
    let options = ["--network=app", &on_node(cluster, 0)];
    let near = service(&mut scene, "near", 1, &options, &["sleep", "3600"]).remove(0);
    a_kept_connection_leaves_a_node_that_is_cut_off(cluster, &near);
}

fn on_node(cluster: &Cluster, node: usize) -> String {
    format!("--constraint=node.hostname=={}", cluster.node(node).name())
}

#[test]
fn the_tasks_of_a_removed_service_keep_their_policy_while_they_stop() {
    let cluster = &cluster();
    cluster.expect_drops(LbDrop::Denied);
    let mut scene = Scene::on(cluster);
    scene.network("late", &[]);
    let here = on_node(cluster, 1);
    let placed = ["--network=late", "--init", here.as_str()];
    let [friend, stranger] = ["late-friend", "late-stranger"]
        .map(|name| scene.service(name, 1, &placed, &["sleep", "3600"]).remove(0));
    let own = ["--label=shoal.policy.allow-from=late-friend", "--stop-grace-period=60s"];
    let script = "trap 'touch /told' TERM; httpd -h /www; until [ -e /go ]; do usleep 50000; done";
    let options = [&placed[..], &own[..]].concat();
    let task = scene.service("late-db", 1, &options, &["sh", "-c", script]).remove(0);
    let connect = format!("nc -w 2 {} 80 </dev/null", task.addresses[0].1);
    scene.docker(&["service", "rm", "late-db"]);
    wait_for("its signal", patiently(), || cluster.exec(&task, "test -e /told")?.ok()).unwrap();
    let reached =
        [friend, stranger].map(|from| cluster.exec(&from, &connect).unwrap().status.success());
    cluster.exec(&task, "touch /go").unwrap();
    assert_eq!(reached, [true, false]);
}

#[test]
fn a_stop_waits_for_the_requests_of_proxies_and_not_for_a_client_with_a_small_window() {
    let cluster = &cluster();
    let mut scene = Scene::on(cluster);
    scene.network("told", &[]);
    let options = ["--network=told", HTTP, "--label=shoal.http.drain=25s", &on_node(cluster, 1)];
    let callers = [1, 2].map(|node| {
        let options = ["--network=told", &on_node(cluster, node)];
        service(&mut scene, &format!("told-{node}"), 1, &options, &["sleep", "3600"]).remove(0)
    });
    for (round, caller) in callers.iter().enumerate() {
        let name = format!("told-api{round}");
        let task = service(&mut scene, &name, 1, &options, &GUNICORN).remove(0);
        let address = task.addresses[0].1;
        spread(cluster, caller, &format!("{name} 8000"), 1);
        let mut idle = client(cluster, caller, &format!("idle {address} 8000"));
        BufReader::new(idle.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
        let slow = client(cluster, caller, &format!("ask {name} 8000 1 POST /begun?3"));
        wait_for("the request", patiently(), || cluster.exec(&task, "test -e /tmp/begun")?.ok())
            .unwrap();
        update(&scene, &format!("--replicas 0 {name}"));
        let answers = answers(slow);
        assert!(answers.keys().all(|answer| answer.starts_with(&name)), "{answers:?}");
        wait_for("the task's end", timing::limit(Duration::from_secs(15)), || {
            ensure!(!Path::new(&format!("/proc/{}", task.pid)).exists());
            Ok(())
        })
        .unwrap();
        idle.wait().unwrap();
    }
}

/// `web` is on the first of two nodes, and each has a task of `api`.
fn a_kept_connection_leaves_a_node_that_is_cut_off(cluster: &Cluster, web: &RunningTask) {
    spread(cluster, web, "api 8000", 2);
    let mut timed = client(cluster, web, "timed api 8000");
    let mut lines = BufReader::new(timed.stdout.take().unwrap()).lines();
    let mut longest_ms = || {
        writeln!(timed.stdin.as_ref().unwrap()).unwrap();
        lines.next().unwrap().unwrap().parse::<u32>().unwrap()
    };
    longest_ms();
    cluster.cut(1).unwrap();
    let waited = (0..8).map(|_| longest_ms()).max().unwrap();
    cluster.heal(1).unwrap();
    timed.wait().unwrap();
    println!("the longest request took {waited} ms");
    timing::at_most(
        Duration::from_millis(waited.into()),
        Duration::from_millis(2_400),
        "a request",
    );
}
