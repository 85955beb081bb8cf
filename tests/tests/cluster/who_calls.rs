//! Who calls whom, and why it is slow: in `top` and `flows` at any manager, on the web page, and as spans.

use crate::{
    fixture::{Scene, cluster},
    ui::{ADDRESS, Browser},
};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_test_support::timing;
use shoal_tests::{
    Cluster, Node, Outcome, metric_sum, patiently, provided, shoal, wait_for, web_image,
};
use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Command},
    time::{Duration, Instant},
};

const HTTP: &str = "--label=shoal.http.ports=80";
/// Serves `/cgi-bin/slow`, which takes 0.3 s in the second slot, and `/cgi-bin/bad`, which fails.
const SERVER: &str = r#"cd /www/cgi-bin
    printf '#!/bin/sh\n[ %s != 2 ] || usleep 300000\nprintf "Content-Type: text/plain\r\n\r\n"' $SLOT >slow
    printf '#!/bin/sh\nprintf "Status: 503 Busy\r\n\r\n"' >bad
    chmod +x slow bad; trap 'exit 0' TERM; httpd -f -p 80 -h /www & wait"#;

/// Starts `NAME-api` with a fast and a slow task, `NAME-db`, and on one node `NAME-web`, whose requests to the
/// database fail.
fn shop(scene: &mut Scene<'_>, name: &str, callers_node: &Node) {
    let [api, db, web] = ["api", "db", "web"].map(|part| format!("{name}-{part}"));
    scene.network(name, &[]);
    let options = ["--network", name, HTTP, "--env=SLOT={{.Task.Slot}}"];
    scene.begin(&db, 1, &options, &["sh", "-c", SERVER]);
    scene.service(&api, 2, &options, &["sh", "-c", SERVER]);
    let ask = format!(
        "trap 'exit 0' TERM; while :; do for url in {api}/cgi-bin/slow {api}/cgi-bin/slow {db}/cgi-bin/bad; \
         do timeout 5 wget -q -O /dev/null http://$url & done; sleep 0.5; wait; done"
    );
    let there = format!("--constraint=node.hostname=={}", callers_node.name());
    scene.service(&web, 1, &["--network", name, &there], &["sh", "-c", &ask]);
}

/// The cells after the name in the line that begins with it.
fn cells<'a>(table: &'a str, name: &str) -> anyhow::Result<Vec<&'a str>> {
    let line = table.lines().find_map(|line| line.strip_prefix(name));
    Ok(line.with_context(|| format!("no {name} in\n{table}"))?.split_whitespace().collect())
}

/// `shoal flows` with these arguments, for a limited time.
fn flows(node: &Node, arguments: &str) -> Outcome {
    let mut limited = Command::new("timeout");
    limited.arg(patiently().as_secs().to_string()).arg(shoal().unwrap());
    limited.env("DOCKER_HOST", node.docker_host());
    Outcome::of(limited.arg("flows").args(arguments.split(' '))).unwrap()
}

#[test]
fn any_manager_shows_the_slow_task_and_the_failing_pair_and_names_a_node_that_is_cut_off() {
    let cluster = Cluster::builder().nodes(4).start().unwrap();
    cluster.form_swarm(4).unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let (follower, worker, empty) = (cluster.node(1), cluster.node(2), cluster.node(3));
    let mut scene = Scene::on(&cluster);
    scene.docker(&["node", "update", "--availability=drain", empty.name()]);
    // Nothing else changes for the empty node, which has to learn of the new manager all the same.
    scene.docker(&["node", "promote", follower.name()]);
    shop(&mut scene, "shop", worker);
    wait_for("the figures at a manager that does not lead", patiently(), || {
        let top = follower.shoal(&["top", "--delay", "0.1"])?.ok()?;
        ensure!(top.starts_with("4 nodes: ") && cells(&top, "shop-api ")?[0] == "2/2", "{top}");
        ensure!(cells(&top, "shop-web -> shop-db")?[1] == "100%", "{top}");
        ensure!(cells(&top, "shop-web -> shop-api")?[1] == "0%", "{top}");
        let tasks = follower.shoal(&["top", "--requests", "shop-api"])?.ok()?;
        let first = tasks.lines().skip_while(|line| !line.starts_with("TASK")).nth(1);
        let median = cells(first.unwrap_or_default(), "shop-api.2.")?[5].trim_end_matches("ms");
        ensure!(median.parse::<f64>()? > 280.0 && !tasks.contains("shop-db"), "{tasks}");
        Ok(())
    })
    .unwrap();
    let line = flows(follower, "--requests --service shop-db -n 1").ok().unwrap();
    assert!(line.contains("shop-web -> shop-db") && line.contains("100% errors"), "{line}");
    let own = worker.shoal(&["top", "--delay", "0.1"]).unwrap().ok().unwrap();
    assert!(own.starts_with(&format!("{}: ", worker.name())), "{own}");

    cluster.cut(3).unwrap();
    let began = Instant::now();
    let top = follower.shoal(&["top", "--delay", "0.1"]).unwrap().ok().unwrap();
    timing::at_most(began.elapsed(), Duration::from_secs(9), "`top` with a node that is cut off");
    assert!(top.contains(&format!("No response from {}", empty.name())), "{top}");
    wait_for("the worker's flows, and a word about the missing ones", patiently(), || {
        let shown = flows(follower, "--service shop-api -n 1 -o json");
        let said = format!("The flows of {} are missing", empty.name());
        ensure!(shown.stderr.contains(&said), "{}", shown.stderr);
        let flow: Value = serde_json::from_str(&shown.ok()?)?;
        ensure!(flow["Node"] == worker.name() && flow["Source"]["Service"] == "shop-web", "{flow}");
        Ok(())
    })
    .unwrap();
}

/// What the map shows: each box with its left edge, each line's title with whether it is dashed, and the number of
/// boxes that overlap or are outside of the picture.
const MAP: &str = "(() => {
    const all = (query) => [...document.querySelectorAll(query)];
    const frame = document.getElementById('map').getBoundingClientRect();
    const boxes = all('#map a').map((a) => [a.dataset.name, a.querySelector('rect').getBoundingClientRect()]);
    const meet = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
    return {
        left: Object.fromEntries(boxes.map(([name, box]) => [name, box.left])),
        lines: all('#map .call').map((g) => [g.lastChild.textContent, getComputedStyle(g.firstChild).strokeDasharray]),
        misplaced: boxes.filter(([, a]) => !meet(a, frame) || boxes.some(([, b]) => a !== b && meet(a, b))).length,
        plots: all('#pairs .plot .calm').filter((path) => path.getAttribute('d')?.startsWith('M')).length,
        scales: all('#pairs .scale').filter((scale) => /^[\\d.]+(.s| ms)0$/.test(scale.textContent)).length,
        tags: all('#view b').length,
    };
})()";
/// Answers the page with 200 services that have circles and calls of themselves. The name of a further
/// caller looks like HTML, and the calls to one service fail.
const MANY: &str = "{
    const Pairs = [['outside', 's0'], ['<b>x</b>', 's7'],
        ...Array.from({ length: 199 }, (_, n) => [[n >> 2, n + 1], [n, n % 7 ? 199 : n >> 1]]).flat()
            .map((pair) => pair.map((n) => `s${n}`))]
        .map(([Caller, Service]) => ({ Caller, Service, Rate: 1, ErrorRate: Number(Service === 's150') }));
    const services = Array.from({ length: 200 }, (_, n) => (
        { Spec: { Name: `s${n}` }, ServiceStatus: { RunningTasks: 1, DesiredTasks: 1 } }));
    const [answers, real] = [{ '../shoal/requests?history=1': { Pairs }, '../services?status=1': services }, fetch];
    window.fetch = async (path, options) => (answers[path] ? Response.json(answers[path]) : real(path, options));
    location.hash = '#overview';
}";

#[test]
fn a_browser_draws_who_calls_whom_with_errors_and_plots() {
    let Some(program) = provided("SHOAL_CHROMIUM", "the map, in a browser") else { return };
    let cluster = cluster();
    let node = cluster.node(0);
    let mut scene = Scene::on(&cluster);
    node.restart_daemon_with(&["--ui", "--host", &format!("tcp://{ADDRESS}")]).unwrap();
    let (files, url) = (cluster.directory().join("chromium-map"), format!("http://{ADDRESS}/ui/"));
    let shown = Browser::open(&program, node, &files, &url).and_then(|mut browser| {
        wait_for("the empty map", patiently(), || {
            let text = browser.text()?;
            ensure!(text.contains("Give a service the label shoal.http.ports"), "{text}");
            Ok(())
        })?;
        shop(&mut scene, "map", cluster.node(1));
        wait_for("the calls on the page", patiently(), || {
            let (map, text) = (browser.evaluate(MAP)?, browser.text()?);
            let dashes = |title: &str| {
                let lines = map["lines"].as_array()?.iter();
                lines
                    .filter(|line| line[0].as_str().is_some_and(|is| is.starts_with(title)))
                    .find_map(|line| line[1].as_str())
            };
            ensure!(dashes("map-web → map-api") == Some("none"), "{map}");
            ensure!(
                dashes("map-web → map-db") == Some("7px, 4px") && text.contains("✕ 100 %"),
                "{map}"
            );
            ensure!(map["left"]["map-web"].as_f64() < map["left"]["map-db"].as_f64(), "{map}");
            ensure!(map["plots"] == 4 && map["scales"] == 4 && map["misplaced"] == 0, "{map}");
            Ok(())
        })?;
        browser.evaluate("location.hash = '#service/map-api'")?;
        wait_for("the slow task", patiently(), || {
            let text = browser.text()?;
            let tasks = text.split_once("the slowest first").unwrap_or_default().1;
            ensure!(
                tasks
                    .lines()
                    .find(|l| l.starts_with("map-api."))
                    .is_some_and(|l| l.starts_with("map-api.2")),
                "{text}"
            );
            Ok(())
        })?;
        browser.evaluate(MANY)?;
        wait_for("the failing one of many, with only its neighbours", patiently(), || {
            let (map, text) = (browser.evaluate(MAP)?, browser.text()?);
            ensure!(text.contains("Likely cause: s150"), "{text}");
            ensure!(map["left"]["s150"].is_number() && map["left"]["s100"].is_null(), "{map}");
            Ok(())
        })?;
        browser.evaluate("document.querySelector('[data-unfold=map]').click()")?;
        wait_for("the whole map", patiently(), || {
            let map = browser.evaluate(MAP)?;
            ensure!((0..200).all(|n| map["left"][format!("s{n}")].is_number()), "{map}");
            Ok(map)
        })
    });
    node.restart_daemon().unwrap();
    let many = shown.unwrap();
    let left = many["left"].as_object().unwrap();
    assert_eq!((&many["misplaced"], &many["tags"]), (&json!(0), &json!(0)));
    assert!(left.contains_key("<b>x</b>"), "{many}");
    assert!(left.values().all(|x| x.as_f64() >= left["outside"].as_f64()), "{many}");
}

/// A process that ends when the value is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Best effort: the cluster's guardian ends remaining processes.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
fn spans_reach_a_collector_behind_a_published_port_and_are_counted_when_it_is_gone() {
    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    const PARENT: &str = "b7ad6b7169203331";
    let Some(package) = provided("SHOAL_OTLP_PY", "spans, with OpenTelemetry's definitions") else {
        return;
    };
    let cluster = cluster();
    let (node, host) = (cluster.node(1), cluster.node(0));
    let mut scene = Scene::on(&cluster);
    let received = cluster.directory().join("spans.jsonl");
    let mut python = host.command("python3");
    python.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/otlp_collector.py"));
    python.args([&host.addr().to_string(), "4319"]).env("PYTHONPATH", package);
    let collector = Running(python.stdout(File::create(&received).unwrap()).spawn().unwrap());
    // The image has no Python, so the service passes its connections on.
    let relay = format!("trap 'exit 0' TERM; nc -ll -p 4318 -e nc {} 4319 & wait", host.addr());
    scene.begin("otlp-collector", 1, &["-p", "4318:4318"], &["sh", "-c", &relay]);
    node.stop_daemon().unwrap();
    node.start_daemon_with(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:4318".as_ref()),
        ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20key".as_ref()),
    ])
    .unwrap();
    scene.network("otlp", &[]);
    let db =
        scene.service("otlp-db", 1, &["--network=otlp", HTTP], &["sh", "-c", SERVER]).remove(0);
    let here = format!("--constraint=node.hostname=={}", node.name());
    let web = scene.service("otlp-web", 1, &["--network=otlp", &here], &[]).remove(0);
    let ask = format!(
        "timeout 5 wget -qO- --header 'traceparent: 00-{TRACE}-{PARENT}-01' http://otlp-db/cgi-bin/bad?key=1"
    );
    let span = wait_for("a span at the collector", patiently(), || {
        cluster.exec(&web, &ask)?;
        let lines = fs::read_to_string(&received)?;
        let line = lines.lines().find(|line| line.contains(&db.id)).context("there is none")?;
        Ok(serde_json::from_str::<Value>(line)?)
    });
    drop(collector);
    let counted = wait_for("spans that are sent, and spans that fail", patiently(), || {
        let answer = cluster.exec(&web, &ask)?;
        ensure!(answer.stderr.contains("503"), "{}", answer.stderr);
        for outcome in ["sent", "failed"] {
            let count =
                metric_sum(&node.metrics()?, "shoal_request_spans_total", &[("outcome", outcome)])?;
            ensure!(count > 0.0, "none {outcome}");
        }
        Ok(())
    });
    node.restart_daemon().unwrap();
    let span = span.unwrap();
    let texts =
        ["trace", "parent", "name", "kind", "status", "authorization"].map(|key| &span[key]);
    assert_eq!(
        texts,
        [TRACE, PARENT, "GET", "SPAN_KIND_CLIENT", "STATUS_CODE_ERROR", "Bearer key"]
    );
    let attributes = json!({
        "http.request.method": "GET", "url.path": "/cgi-bin/bad", "server.address": "otlp-db",
        "http.response.status_code": 503, "error.type": "503",
        "shoal.caller": "otlp-web", "shoal.task.id": db.id,
    });
    assert_eq!(span["attributes"], attributes);
    assert_eq!(
        [&span["resource"]["service.name"], &span["resource"]["host.name"]],
        ["shoal", node.name()]
    );
    assert!(
        span["start"].as_u64() < span["end"].as_u64() && span["start"].as_u64() > Some(1 << 60),
        "{span}"
    );
    assert!(span["id"].as_str().is_some_and(|id| id.len() == 16 && id != PARENT), "{span}");
    counted.unwrap();
}
