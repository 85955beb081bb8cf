//! What a service may reach outside the cluster, and how its labels are found by watching it.

use crate::{
    fixture::{Scene, sh, sh_fails, sh_until},
    ui::{ADDRESS, Browser},
};
use anyhow::ensure;
use shoal_tests::{
    Cluster, EchoServer, LbDrop, Outside, RunningTask, busybox, echo, in_network_of, patiently,
    provided, wait_for, web_image,
};
use std::{
    collections::BTreeSet,
    fs,
    net::{TcpListener, TcpStream},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

/// A manager and a worker, which ask the resolver outside.
fn start() -> (Cluster, Outside) {
    let cluster = Cluster::builder().nodes(2).clients(1).swarm().start().unwrap();
    let outside = Outside::start(&cluster).unwrap();
    cluster.nodes().iter().for_each(|node| node.set_resolver(Outside::resolver()).unwrap());
    cluster.load_image(&web_image().unwrap()).unwrap();
    (cluster, outside)
}

/// Whether a task gets a page. It needs no daemon.
pub(crate) fn reaches(task: &RunningTask, host: &str) -> bool {
    let mut fetch = task.command("nsenter").unwrap();
    fetch.args(["--target", &task.pid.to_string(), "--mount", "--root", "/bin/busybox"]);
    fetch.args([
        "timeout",
        "10",
        "/bin/busybox",
        "wget",
        "-q",
        "-O",
        "-",
        &format!("http://{host}/"),
    ]);
    !fetch.output().unwrap().stdout.is_empty()
}

pub(crate) fn wait_until(task: &RunningTask, host: &str, is_reached: bool) {
    wait_for(host, patiently(), || {
        ensure!(reaches(task, host) == is_reached, "it is not so yet");
        Ok(())
    })
    .unwrap();
}

/// Does something again and again, until `check` returns.
pub(crate) fn meanwhile<T>(act: impl Fn(u16) + Sync, check: impl FnOnce() -> T) -> T {
    struct Over<'a>(&'a AtomicBool);
    impl Drop for Over<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            (0..u16::MAX).take_while(|_| !is_over.load(Ordering::Relaxed)).for_each(&act)
        });
        let _over = Over(&is_over);
        check()
    })
}

#[test]
fn a_service_reaches_what_its_list_names_and_nothing_else_also_without_a_daemon() {
    let (cluster, outside) = start();
    cluster.expect_drops(LbDrop::NotAllowed);
    let (manager, forbidden) = (cluster.node(0), Outside::FORBIDDEN.to_string());
    let mut scene = Scene::on(&cluster);
    scene.network("both", &["--ipv6"]);
    let here = "--constraint=node.role==manager";
    scene.begin("lone", 1, &[here, "--label=shoal.policy.allow-to="], &[]);
    let api = scene.service("api", 1, &[here, "--network=both", "-p=80:80"], &[]).remove(0);
    let lone = scene.tasks("lone", 1).remove(0);
    assert!(!reaches(&lone, &forbidden) && !reaches(&lone, "site1.example"));
    let update = "shoal service update -d api --label-add shoal.policy.allow-to";
    sh_fails(manager, &format!("{update}=https://a.example"), "without a scheme");

    // The list ends an open connection that it lacks, and no other.
    let _echoes = [7, 8].map(|port| EchoServer::start(cluster.client(0).holder(), port).unwrap());
    let connect = |to| in_network_of(api.pid, || TcpStream::connect(to)).unwrap().unwrap();
    let (mut listed, mut unlisted) =
        (connect((Outside::site(9), 7)), connect((Outside::FORBIDDEN, 8)));
    echo(&mut listed, 1).and(echo(&mut unlisted, 1)).unwrap();
    wait_until(&api, "host.allowed.example", true);
    let said =
        sh(manager, &format!("{update}='*.Allowed.example:80, {}:7' 2>&1", Outside::site(9)));
    assert!(said.contains("running tasks lose their connections"), "{said}");
    wait_until(&api, &forbidden, false);
    wait_for("the connection's end", patiently(), || {
        ensure!(echo(&mut unlisted, 1).is_err(), "it is open");
        Ok(())
    })
    .unwrap();
    echo(&mut listed, 1).unwrap();

    outside.take_visits();
    let v6 = format!("[{}]", Outside::first_site_v6());
    assert!(!reaches(&api, &v6) && reaches(&api, "site0.allowed.example") && reaches(&api, &v6));
    let refused = ["site0.allowed.example:81", "other.example", "host.allowed.example", &forbidden];
    assert_eq!(refused.map(|host| reaches(&api, host)), [false; 4]);
    meanwhile(
        |turn| assert!(!reaches(&api, refused[usize::from(turn % 2)])),
        || {
            let flows = "shoal flows --service api -n 1";
            sh_until(
                manager,
                &format!("{flows} --protocol dns"),
                "-> other.example dns REFUSED (not_allowed)",
            );
            sh_until(
                manager,
                &format!("{flows} --port 81"),
                "site0.allowed.example:81 tcp DROPPED (not_allowed)",
            );
        },
    );
    for (ends, why) in [
        ("api other.example:80", "does not list other.example"),
        ("api site0.allowed.example:81", "its name is listed with other ports"),
        ("api host.allowed.example:80", "it is this host, which cannot be allowed by name"),
        ("api site0.allowed.example:80", "it leaves the node"),
        (&format!("lone {forbidden}:80"), "allow-to of service lone does not list"),
    ] {
        let trace = sh(manager, &format!("shoal lb trace {ends}"));
        assert!(trace.contains(why), "{trace}");
    }

    // Each connection follows its answer at once, while `shoal net` is replaced and the daemon is away.
    let fetch = |turn: u16| {
        let host = format!("site{}.allowed.example", 10 + turn % 40);
        assert!(reaches(&api, &host) && !reaches(&api, &forbidden), "{host}");
    };
    let (net, next) = (manager.net_pid().unwrap(), cluster.next_version().unwrap());
    meanwhile(fetch, || {
        manager.upgrade_daemon(&next).unwrap();
        wait_for("another shoal net", patiently(), || {
            ensure!(manager.net_pid()? != net, "it is the same");
            Ok(())
        })
        .unwrap();
        manager.kill_daemon().unwrap();
    });
    assert!(reaches(&api, "site55.allowed.example") && !reaches(&lone, &forbidden));
    assert_eq!(refused.map(|host| reaches(&api, host)), [false; 4]);
    let visits = outside.take_visits();
    assert!(visits.names.iter().all(|name| name.ends_with(".allowed.example")), "{visits:?}");
    let is_listed = |to: &std::net::SocketAddr| to.port() == 80 && to.ip() != Outside::FORBIDDEN;
    assert!(visits.arrivals.iter().all(|(_, to)| is_listed(to)), "{visits:?}");

    // A name takes its addresses along when it leaves the list.
    manager.start_daemon_of(&next).unwrap();
    sh_until(manager, &format!("{update}=site55.allowed.example"), "api");
    wait_until(&api, &v6, false);
    assert!(reaches(&api, &format!("{}:81", Outside::site(55))));
    sh(manager, "shoal service update -d api --label-rm shoal.policy.allow-to");
    wait_until(&api, "other.example", true);
}

#[test]
fn a_stack_with_apt_and_pip_is_watched_gets_its_labels_and_reaches_nothing_else() {
    let (cluster, outside) = start();
    cluster.expect_drops(LbDrop::NotAllowed);
    cluster.expect_drops(LbDrop::Denied);
    let (manager, files) = (cluster.node(0), fs::canonicalize("policies").unwrap());
    let mirrors = cluster.directory().join("mirrors").display().to_string();
    let (files, httpd) = (files.display(), busybox().unwrap().display());
    let serve = format!(
        "sh {files}/mirrors.sh {mirrors}; {httpd} httpd -p 8000 -h {mirrors} >/dev/null 2>&1"
    );
    cluster.client(0).run(&["sh", "-ec", &serve]).unwrap().ok().unwrap();
    let loader = if Path::new("/usr/lib64").exists() { "/usr/lib64" } else { "/usr/lib" };
    let deploy = format!(
        "FILES={files} LOADER={loader} shoal stack deploy -d --resolve-image never shop -c {files}/stack.yml"
    );
    sh(manager, &deploy);
    let task = |service| cluster.wait_for_tasks(service, 1, patiently()).unwrap().remove(0);
    let (first, idle, _) = (task("shop_builder"), task("shop_idle"), task("shop_db"));
    let build = |builder: &RunningTask| {
        wait_until(builder, "db", true);
        let built = cluster.exec(builder, "sh /files/build.sh").unwrap().ok().unwrap();
        assert_eq!(built.trim(), "from apt\nfrom pip\nfrom db");
    };
    build(&first);

    let suggested = sh(manager, "shoal policy suggest shop | tee suggested.yml");
    let lines = suggested.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let section = |name: &str, from: &str, to: &str| {
        let labels = format!("shoal.policy.allow-from: {from:?} shoal.policy.allow-to: {to:?}");
        format!("{name}: deploy: labels: {labels} shoal.policy.watch: \"false\"")
    };
    let expected = [
        "services:".to_owned(),
        section("builder", "", "deb1.example:8000,files3.example:8000,index2.example:8000"),
        section("db", "builder:80", ""),
        section("idle", "", ""),
    ];
    assert_eq!(Vec::from_iter(lines).join(" "), expected.join(" "), "{suggested}");

    // The running task keeps the addresses that it has looked up, and a new one works from the start.
    sh(manager, &format!("{deploy} -c suggested.yml"));
    wait_until(&first, &Outside::FORBIDDEN.to_string(), false);
    assert!(reaches(&first, &format!("{}:8000/simple/greeting", Outside::site(2))));
    sh(manager, "shoal service update --quiet --force --update-monitor 1ms shop_builder");
    let second = task("shop_builder");
    assert_ne!(second.id, first.id);
    outside.take_visits();
    build(&second);
    wait_until(&idle, "db", false);
    for host in ["other.example", "deb1.example", "deb4.example:8000/simple/greeting"] {
        assert!(!reaches(&second, host) && !reaches(&idle, host), "{host}");
    }
    let visits = outside.take_visits();
    let listed = ["deb1.example", "files3.example", "index2.example"].map(str::to_owned);
    assert_eq!((visits.names, visits.arrivals), (listed.into(), BTreeSet::new()));
    sh_fails(manager, "shoal policy suggest shop_db", "is not watched");

    let Some(program) = provided("SHOAL_CHROMIUM", "outside names on the map") else { return };
    manager.restart_daemon_with(&["--ui", "--host", &format!("tcp://{ADDRESS}")]).unwrap();
    let (profile, url) = (cluster.directory().join("chromium"), format!("http://{ADDRESS}/ui/"));
    let mut browser = Browser::open(&program, manager, &profile, &url).unwrap();
    let lines =
        "[...document.querySelectorAll('#map .call')].map((g) => g.lastChild.textContent).join()";
    wait_for("the names on the map", patiently(), || {
        ensure!(
            reaches(&second, "index2.example:8000/simple/greeting")
                && !reaches(&second, "other.example")
        );
        let shown = browser.evaluate(lines)?.to_string();
        ensure!(shown.contains("shop_builder → index2.example: tcp 8000"), "{shown}");
        ensure!(shown.contains("shop_builder → other.example: dns"), "{shown}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_plan_names_exactly_the_connections_that_its_deployment_cuts() {
    let (cluster, _outside) = start();
    cluster.expect_drops(LbDrop::NotAllowed);
    cluster.expect_drops(LbDrop::Denied);
    cluster.expect_drops(LbDrop::ClientRefused);
    let manager = cluster.node(0);
    let files = fs::canonicalize("policies").unwrap().display().to_string();
    let listed = Outside::site(9).to_string();
    let unlisted = Outside::FORBIDDEN.to_string();
    let deploy = format!("shoal stack deploy -d --resolve-image never shop -c {files}/open.yml");
    let narrow = format!("LISTED={listed} {deploy} -c {files}/narrow.yml");
    sh(manager, &deploy);
    let [db, web, billing] = ["shop_db", "shop_web", "shop_billing"]
        .map(|service| cluster.wait_for_tasks(service, 1, patiently()).unwrap().remove(0));
    wait_until(&billing, "db", true);
    let _listener = in_network_of(db.pid, || TcpListener::bind("0.0.0.0:5432")).unwrap().unwrap();
    let connect = || TcpStream::connect((db.addresses[0].1, 5432)).unwrap();
    let _pool = [&billing, &billing, &web].map(|task| in_network_of(task.pid, connect).unwrap());
    let url = format!("http://{}:8080/", manager.addr());
    let is_public = || cluster.client(0).run(&["curl", "-fsm2", &url]).unwrap().ok().is_ok();

    let pool = "shop_billing has 2 connections to shop_db:5432";
    let expected = [
        pool,
        "shop_billing had connections to shop_db:80",
        "had connections to published port 8080 of shop_web",
        &format!("shop_web had connections to {unlisted}:80"),
    ];
    wait_for("the plan", patiently(), || {
        ensure!(is_public() && reaches(&billing, "db"));
        ensure!(["db", &listed, &unlisted].iter().all(|host| reaches(&web, host)));
        let plan = sh(manager, &format!("{narrow} --dry-run 2>&1"));
        let cuts = BTreeSet::from_iter(plan.lines().filter(|line| line.contains("be rejected")));
        ensure!(expected.iter().all(|line| plan.contains(line)), "{plan}");
        ensure!(cuts.len() == expected.len() && !plan.contains("not checked"), "{plan}");
        Ok(())
    })
    .unwrap();

    let printed = sh(manager, &format!("{narrow} 2>&1"));
    let (before_changes, _) = printed.split_once("Updating service").unwrap();
    assert!(before_changes.contains(pool), "{printed}");
    wait_until(&billing, "db", false);
    wait_until(&web, &unlisted, false);
    wait_for("the port to close", patiently(), || {
        ensure!(!is_public());
        Ok(())
    })
    .unwrap();
    assert!(reaches(&web, "db") && reaches(&web, &listed));

    // The server's node alone knows the pool, too.
    sh(manager, &deploy);
    cluster.node(1).kill_daemon().unwrap();
    wait_for("the plan without the worker", patiently(), || {
        let plan = sh(manager, &format!("{narrow} --dry-run 2>&1"));
        let gap = format!("connections on {} were not checked", cluster.node(1).name());
        ensure!(plan.contains(pool) && plan.contains(&gap), "{plan}");
        Ok(())
    })
    .unwrap();
}
