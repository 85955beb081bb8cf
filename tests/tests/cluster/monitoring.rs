//! The alerts and the dashboard for Prometheus and Grafana. A real Prometheus loads them and
//! scrapes a real cluster.

mod one_job;

use crate::{
    fixture::{own_swarm, sh, sh_until},
    night::repository_flags,
};
use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use shoal_tests::{Node, Outcome, patiently, provided, wait_for};
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

const ADDRESS: &str = "127.0.0.1:9090";
/// Panels and alerts whose expression is empty on a healthy, new cluster, even without the final
/// comparison.
const QUIET: [&str; 5] = [
    "Avoided backends",
    "ShoalTaskAvoided",
    "ShoalNotDiscovered",
    "ShoalServiceWithoutBackends",
    "ShoalCallsSlower",
];

/// Uses every feature that has a panel or an alert.
const WORKLOAD: &str = r#"
    shoal network create -d overlay mon-app; shoal http enable --ca own
    create() { shoal service create -d --name "$@" shoal-web:1; }
    create mon-data --mount src=rows,dst=/rows -l shoal.standby=5s -l shoal.backup=@daily
    create mon-web --network mon-app --replicas 3
    create mon-here --network mon-app --constraint node.hostname==node1
    create mon-probe --network mon-app --constraint node.hostname==node1 -l shoal.metrics=80
    create mon-api --network mon-app -l shoal.http.ports=80
    shoal service create -d --name mon-pool --network mon-app shoal-web:1 nc -ll -p 5432 -e cat
    create mon-site -l shoal.http.host=mon.internal
    create mon-none -l shoal.http.host=none.internal --replicas 0
    shoal address create 192.0.2.100"#;

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../control/shoal/monitoring")
}

/// Returns the directory of Prometheus' programs.
pub(crate) fn programs(what: &str) -> Option<PathBuf> {
    provided("SHOAL_PROMETHEUS", what)
}

/// Prometheus in a node's network. Dropping the value ends it.
pub(crate) struct Prometheus<'a> {
    node: &'a Node,
    child: Child,
}

impl Drop for Prometheus<'_> {
    fn drop(&mut self) {
        // Best effort: the cluster's guardian ends remaining processes.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl<'a> Prometheus<'a> {
    /// `place` is a directory for its files, and `configuration` the text of its configuration.
    pub(crate) fn start(
        programs: &Path,
        node: &'a Node,
        place: &Path,
        configuration: &str,
    ) -> Prometheus<'a> {
        fs::create_dir_all(place).unwrap();
        let config = place.join("prometheus.yml");
        fs::write(&config, configuration).unwrap();
        let log = fs::File::create(place.join("log")).unwrap();
        let mut command = node.command(programs.join("prometheus"));
        command.arg(format!("--config.file={}", config.display()));
        command.arg(format!("--storage.tsdb.path={}", place.join("data").display()));
        command.arg(format!("--web.listen-address={ADDRESS}"));
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        Prometheus { node, child }
    }

    /// Returns the answer to a request of its API.
    pub(crate) fn get(&self, path: &str) -> anyhow::Result<Value> {
        let answer = self.node.http_get_patiently(&format!("http://{ADDRESS}{path}"))?;
        if answer.status != 200 {
            bail!("{path}: {}", answer.body);
        }
        Ok(serde_json::from_str(&answer.body)?)
    }

    /// Returns the number of series of an expression.
    fn series(&self, expression: &str) -> anyhow::Result<usize> {
        let query: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let answer = self
            .get(&format!("/api/v1/query?query={query}"))
            .with_context(|| format!("cannot query {expression}"))?;
        let result = answer.pointer("/data/result").and_then(Value::as_array);
        Ok(result.context("no result")?.len())
    }
}

/// Shortens the intervals of a configuration from `shoal metrics config`.
fn hurried(configuration: &str) -> String {
    format!("global: {{ evaluation_interval: 1s }}\n{}\n", configuration.replace("15s", "3s"))
}

/// Returns the expressions of the dashboard, with its variables replaced.
fn of_dashboard() -> Vec<(String, String)> {
    let text = fs::read_to_string(directory().join("dashboard.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let mut found = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let expression = target["expr"].as_str().unwrap();
            let expression = expression.replace("$__rate_interval", "1m");
            let expression = expression.replace("$instance", ".*").replace("$service", ".*");
            assert!(!expression.contains('$'), "an unknown variable: {expression}");
            found.push((panel["title"].as_str().unwrap().to_owned(), expression));
        }
    }
    for variable in dashboard["templating"]["list"].as_array().unwrap() {
        let Some(query) = variable["query"]["query"].as_str() else { continue };
        let arguments = query.strip_prefix("label_values(").unwrap().strip_suffix(')').unwrap();
        let (selector, label) = arguments.rsplit_once(", ").unwrap();
        found.push((query.to_owned(), format!("count by ({label}) ({selector})")));
    }
    found
}

/// Returns the expressions of the alerts as parsed by Prometheus, without the final comparison.
fn of_alerts(prometheus: &Prometheus<'_>) -> Vec<(String, String)> {
    let answer = prometheus.get("/api/v1/rules").unwrap();
    let rules = answer.pointer("/data/groups/0/rules").and_then(Value::as_array).unwrap();
    let rules = rules.iter().map(|rule| {
        let expression = rule["query"].as_str().unwrap();
        let compared = expression.rsplit_once([' ']).and_then(|(rest, _)| rest.rsplit_once(' '));
        (rule["name"].as_str().unwrap().to_owned(), compared.unwrap().0.to_owned())
    });
    rules.collect()
}

#[test]
fn promtool_finds_the_alerts_right_and_they_fire_when_they_should() {
    let Some(programs) = programs("the alerts, by promtool") else { return };
    for args in [["check", "rules", "alerts.yml"], ["test", "rules", "alerts_test.yml"]] {
        let mut promtool = Command::new(programs.join("promtool"));
        Outcome::of(promtool.args(args).current_dir(directory())).unwrap().ok().unwrap();
    }
}

#[test]
fn every_query_of_dashboard_and_alerts_is_answered_by_a_cluster_with_traffic() {
    let Some(programs) = programs("dashboard and alerts, with a real Prometheus") else { return };
    let cluster = own_swarm(2);
    let node = cluster.node(0);
    node.restart_daemon_with(&["--read-only-host=tcp://127.0.0.1:2375"]).unwrap();
    sh_until(node, "shoal node ls", "Leader");
    let job = sh(node, "shoal metrics config --plain --address 127.0.0.1");
    let rules = directory().join("alerts.yml").canonicalize().unwrap();
    let configuration = format!("{}rule_files: [{}]", hurried(&job), rules.display());
    let place = cluster.directory().join("prometheus");
    let prometheus = Prometheus::start(&programs, node, &place, &configuration);
    sh(node, WORKLOAD);
    sh(node, &format!("shoal backup enable {}", repository_flags(&cluster, "repository")));
    let probe = cluster.wait_for_tasks("mon-probe", 1, patiently()).unwrap().remove(0);
    cluster.exec(&probe, "echo 'orders_total 1' >/www/metrics").unwrap().ok().unwrap();
    // The second line to `mon-pool` is a later request on an open connection.
    let ask = "(echo one; usleep 300000; echo two; usleep 300000) | timeout 5 nc mon-pool 5432; \
        for s in web here api; do timeout 5 wget -q -O /dev/null http://mon-$s/; done";
    let mut queries = Vec::new();
    wait_for("a series for every query", patiently() * 2, || {
        cluster.exec(&probe, ask)?.ok()?;
        for name in ["mon", "none"] {
            let (to, url) = (format!("::{}:", node.addr()), format!("https://{name}.internal"));
            let curl = ["curl", "-qsSk", "--noproxy", "*", "-m", "5", "--connect-to", &to, &url];
            cluster.client(0).run(&curl)?.ok()?;
        }
        if queries.is_empty() {
            ensure!(prometheus.series("up == 1")? == 3, "two nodes and a task are not scraped yet");
            queries = of_dashboard();
            queries.extend(of_alerts(&prometheus));
        }
        for (of, query) in &queries {
            let series = prometheus.series(query)?;
            ensure!(series > 0 || QUIET.contains(&of.as_str()), "{of} has no series: {query}");
        }
        let median = "histogram_quantile(0.5, shoal_request_duration_seconds_bucket";
        for pair in [
            format!("{median}{{caller='mon-probe', service='mon-api'}}) < 5"),
            "shoal_request_errors_total{caller='mon-probe', service='mon-api'} < shoal_requests_total".into(),
            "shoal_requests_total{caller='outside', service='mon-site'} > 0".into(),
            "sum(shoal_http_requests_total{service='mon-site@shoal', service_name='mon-site'})".into(),
            "shoal_manager_replicas_desired{service_name='mon-web'} == 3".into(),
            "shoal_manager_replicas_running{service_name='mon-none'} == 0".into(),
            "shoal_manager_address_held{address='192.0.2.100', holder=~'node.'} == 1".into(),
            "shoal_manager_standby_ready{service_name='mon-data'} == 1".into(),
            "shoal_manager_standby_interval_seconds{service_name='mon-data'} == 5".into(),
            "shoal_manager_backup_due_seconds{service_name='mon-data'} > time()".into(),
            "0 < shoal_disk_available_bytes{instance='node2'} < shoal_disk_size_bytes".into(),
        ] {
            ensure!(prometheus.series(&pair)? == 1, "no series: {pair}");
        }
        Ok(())
    })
    .unwrap();
    // Makes sure that title, alerts and panels were found.
    assert!(queries.len() > 20, "{queries:?}");
    // The load balancer also counts the HTTP proxy's own traffic.
    for misnamed in ["service=~'mon-.*', service_name=''", "service_name!~'mon-.*|shoal-http|'"] {
        let query = format!("{{__name__=~'shoal_.*', {misnamed}}}");
        assert_eq!(prometheus.series(&query).unwrap(), 0, "{query}");
    }
    let rules = prometheus.get("/api/v1/rules").unwrap();
    for group in rules["data"]["groups"].as_array().unwrap() {
        for rule in group["rules"].as_array().unwrap() {
            prometheus.series(rule["query"].as_str().unwrap()).unwrap();
        }
    }
}
