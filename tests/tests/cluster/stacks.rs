//! `shoal stack` with files as Compose takes them.

mod compose_commands;
mod history;
mod names;
mod own_files;
mod shared_volumes;

use crate::fixture::cluster;
use anyhow::ensure;
use shoal_tests::{Cluster, WEB_IMAGE, patiently, wait_for};
use std::{fs, path::PathBuf};

const BASE: &str = "
services:
  base:
    image: IMAGE
    stop_grace_period: 100ms
    deploy: { update_config: { monitor: 500ms }, rollback_config: { monitor: 500ms } }
";

/// A stack with a directory for its files. Dropping the value removes the stack.
struct Stack<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    directory: PathBuf,
}

impl<'a> Stack<'a> {
    /// `BASE` in the file stands for a service's settings that make tests quick.
    fn new(cluster: &'a Cluster, name: &'static str, file: &str) -> Stack<'a> {
        let stack = Stack { cluster, name, directory: cluster.directory().join(name) };
        fs::create_dir_all(&stack.directory).unwrap();
        stack.write("base.yml", &BASE.replace("IMAGE", WEB_IMAGE));
        let extends = "extends: { file: base.yml, service: base }";
        stack.write("compose.yml", &file.replace("BASE", extends));
        stack
    }

    fn write(&self, file: &str, text: &str) -> String {
        fs::write(self.directory.join(file), text).unwrap();
        self.directory.join(file).display().to_string()
    }

    /// The output of a deployment, or the errors of one that fails.
    fn deploy(&self, flags: &[&str]) -> Result<String, String> {
        let file = self.directory.join("compose.yml").display().to_string();
        let fixed = ["stack", "deploy", "--resolve-image=never", self.name, "-c", &file];
        let done = self.cluster.node(0).shoal(&[&fixed, flags].concat()).unwrap();
        if done.status.success() { Ok(done.stdout) } else { Err(done.stderr) }
    }

    fn shoal(&self, line: &str) -> String {
        self.cluster.node(0).shoal(&Vec::from_iter(line.split(' '))).unwrap().ok().unwrap()
    }

    /// The names of its objects of a kind.
    fn has(&self, kind: &str) -> String {
        let filter = format!("label=com.docker.stack.namespace={}", self.name);
        self.shoal(&format!("{kind} ls -f {filter} --format {{{{.Name}}}}")).replace('\n', " ")
    }

    fn in_task(&self, service: &str, script: &str) -> String {
        let task = self.cluster.wait_for_tasks(service, 1, patiently()).unwrap().remove(0);
        self.cluster.exec(&task, script).unwrap().ok().unwrap()
    }
}

impl Drop for Stack<'_> {
    fn drop(&mut self) {
        let remove = || {
            let done = self.cluster.node(0).shoal(&["stack", "rm", "--detach=false", self.name])?;
            ensure!(done.status.success(), "{}", done.stderr);
            Ok(())
        };
        wait_for("the end of a stack", patiently(), remove).ok();
    }
}

#[test]
fn services_start_when_those_that_they_depend_on_are_healthy_or_done() {
    let file = r#"
services:
  db:
    BASE
    command: sh -c "sleep 2; echo rows >/tmp/rows; exec httpd -f -h /tmp"
    healthcheck: { test: "wget -qO- 127.0.0.1/rows", interval: 200ms, retries: 500 }
  migrate:
    BASE
    command: sh -c "sleep 1; wget -qO- db/rows"
    depends_on: { db: { condition: service_healthy } }
  app:
    BASE
    mem_limit: 64m
    tmpfs: /scratch:rw,exec,suid,noatime,uid=5,gid=6,mode=1750,size=1m
    depends_on: { migrate: { condition: service_completed_successfully } }
  debugger: { BASE, profiles: [debug] }
networks: { default: { driver: bridge } }
"#;
    let cluster = cluster();
    let stack = Stack::new(&cluster, "ordered", file);
    let broken = stack.write("broken.yml", "services: { migrate: { command: sh -c 'exit 3' } }");
    let refusal = stack.deploy(&["-c", &broken]).unwrap_err();
    assert!(
        refusal.contains("ordered_migrate: 0 out of 1 complete: task: non-zero exit (3)"),
        "{refusal}"
    );
    assert!(refusal.contains("ordered_app: not deployed, as it waits for migrate"), "{refusal}");
    assert_eq!(stack.has("service"), "ordered_db ordered_migrate");

    stack.deploy(&["--profile=debug"]).unwrap();
    for (first, then) in [("ordered_db", "ordered_migrate"), ("ordered_migrate", "ordered_app")] {
        let created = cluster.object(&format!("/services/{then}")).unwrap();
        for task in stack.shoal(&format!("service ps -q {first}")).lines() {
            let task = cluster.object(&format!("/tasks/{task}")).unwrap();
            assert!(
                task["Status"]["Timestamp"].as_str().unwrap()
                    < created["CreatedAt"].as_str().unwrap()
            );
        }
    }
    let mount = stack.in_task("ordered_app", "grep /scratch /proc/mounts");
    assert!(mount.contains(" rw,nodev,noatime,size=1024k,mode=1750,uid=5,gid=6"), "{mount}");
    let app = cluster.object("/services/ordered_app").unwrap();
    assert_eq!(app["Spec"]["TaskTemplate"]["Resources"]["Limits"]["MemoryBytes"], 64 << 20);

    let release = stack.write("release.yml", "services: { app: { environment: [RELEASE=2] } }");
    let version = || cluster.object("/services/ordered_app").unwrap()["Spec"].clone();
    for flag in ["--detach=false", "--detach"] {
        let refusal = stack.deploy(&["-c", &broken, "-c", &release, flag]).unwrap_err();
        assert!(refusal.contains("ordered_app: not deployed, as it waits for"), "{refusal}");
        assert_eq!(version(), app["Spec"], "a failed migration keeps the old release");
    }
    stack.deploy(&["--prune", "--detach", "-c", &release]).unwrap();
    assert_eq!(version()["TaskTemplate"]["ContainerSpec"]["Env"][0], "RELEASE=2");
    assert!(stack.has("service").contains("ordered_debugger"), "other profiles are left alone");
}

#[test]
fn what_the_leader_would_reject_stops_a_dry_run_and_a_deployment_before_any_change() {
    let file = "
services:
  a: { BASE, secrets: [key], configs: [key], ports: ['18477:80'] }
  b: { BASE, ports: ['18477:80'] }
  c: { BASE, deploy: { placement: { constraints: [nonsense] } } }
  vpn: { BASE, ports: ['51820:51820/udp'] }
secrets: { key: { file: base.yml } }
configs: { key: { file: base.yml } }
";
    let cluster = cluster();
    let stack = Stack::new(&cluster, "checked", file);
    for flag in ["--dry-run", "--detach"] {
        let error = stack.deploy(&[flag]).unwrap_err();
        for expected in [
            "port '18477' is already in use by service 'checked_a'",
            "service checked_c: ",
            "port 51820/udp is the cluster's data path port",
            "--data-path-port",
        ] {
            assert!(error.contains(expected), "{error}");
        }
        assert!(!error.contains("service checked_a: "), "{error}");
        assert_eq!(["service", "network", "secret", "config"].map(|kind| stack.has(kind)), [""; 4]);
    }
}

#[test]
fn a_start_first_update_with_a_host_port_stops_the_old_task_first_and_says_so() {
    let file = "
services:
  app:
    BASE
    ports: [{ target: 80, published: 18478, mode: host }]
    deploy: { mode: global, update_config: { order: start-first } }
";
    let cluster = cluster();
    let stack = Stack::new(&cluster, "crowded", file);
    stack.deploy(&[]).unwrap();
    let said = stack.shoal("service update --force crowded_app");
    assert!(said.contains("order: stop-first, as no node has room"), "{said}");
}

#[test]
fn edited_files_are_rolled_out_and_a_dry_run_names_the_tasks_that_are_then_replaced() {
    let file = "
services:
  app: { BASE, secrets: [key], configs: [page] }
secrets: { key: { file: key } }
configs: { page: { file: page } }
";
    let cluster = cluster();
    let stack = Stack::new(&cluster, "edited", file);
    let more = stack.write("more.yml", "");
    stack.write("key", "k1");
    stack.write("page", "p1");
    assert!(stack.deploy(&["--dry-run"]).unwrap().contains("Would create service edited_app"));
    assert_eq!(["secret", "network", "service"].map(|kind| stack.has(kind)), [""; 3]);
    stack.deploy(&[]).unwrap();
    let tasks = || stack.shoal("service ps -q -f desired-state=running edited_app");
    for (file, text, expected) in [
        ("key", "k1", "Would not change service edited_app"),
        ("more.yml", "services: { app: { deploy: { labels: [a=b] } } }", "app: Labels.a\n"),
        ("more.yml", "services: { app: { ports: [80] } }", "EndpointSpec.Ports"),
        ("page", "p2", "Would create config edited_page.v2"),
        ("key", "k2", "app: TaskTemplate.ContainerSpec.Secrets\n"),
        ("key", "k3", "Would create secret edited_key.v3"),
    ] {
        stack.write(file, text);
        let (before, shown) = (tasks(), stack.deploy(&["-c", &more, "--dry-run"]).unwrap());
        assert!(shown.contains(expected), "{text}: {shown}");
        stack.deploy(&["-c", &more]).unwrap();
        assert_eq!(shown.contains("replaces edited_app.1@"), tasks() != before, "{text}: {shown}");
    }
    assert_eq!(stack.in_task("edited_app", "cat /run/secrets/key /page"), "k3p2");
    assert_eq!(stack.has("secret"), "edited_key edited_key.v2 edited_key.v3");
    assert_eq!(stack.has("config"), "edited_page edited_page.v2");
    stack.shoal("service rollback edited_app");
    assert_eq!(stack.in_task("edited_app", "cat /run/secrets/key"), "k2");

    stack.shoal("stack rollback edited 1");
    assert_eq!(stack.in_task("edited_app", "cat /run/secrets/key /page"), "k1p1");
    for release in 0..shoal_model::stacks::MAX_REVISIONS {
        stack.write(
            "more.yml",
            &format!("services: {{ app: {{ deploy: {{ labels: [a={release}] }} }} }}"),
        );
        stack.deploy(&["-c", &more]).unwrap();
    }
    assert_eq!(stack.has("secret"), "edited_key.v3", "versions expire with their revisions");
    assert_eq!(stack.has("config"), "edited_page.v2");
}

#[test]
fn a_deployment_that_does_not_come_up_ends_with_its_cause() {
    let cluster = cluster();
    let stack = Stack::new(&cluster, "failing", "services: { app: { BASE } }");
    let with = |keys: &str, flag: &str| {
        let external = "networks: { none-such: { external: true } }";
        let more =
            stack.write("more.yml", &format!("services: {{ app: {{ {keys} }} }}\n{external}"));
        stack.deploy(&["-c", &more, flag])
    };
    let refusal = with("networks: [default, none-such]", "-q").unwrap_err();
    assert!(refusal.contains("network none-such: it is declared as external"), "{refusal}");
    assert_eq!(stack.has("network"), "");
    let (again, once) = ("restart_policy: { delay: 100ms }", "restart_policy: { condition: none }");
    let slowly = "update_config: { monitor: 30s }";
    for (keys, flag, expected) in [
        (format!("command: 'false', deploy: {{ {again}, {slowly} }}"), "-q", "non-zero exit (1)"),
        (format!("command: 'false', deploy: {{ {once}, {slowly} }}"), "-q", "non-zero exit (1)"),
        (
            "deploy: { placement: { constraints: [node.id==x] } }".into(),
            "--timeout=3s",
            "no suitable node",
        ),
    ] {
        let refusal = with(&keys, flag).unwrap_err();
        assert!(refusal.contains(expected), "{keys}: {refusal}");
        stack.shoal("service rm failing_app");
    }
    with(&format!("command: 'true', deploy: {{ {once}, {slowly} }}"), "-q").unwrap();
}

#[test]
fn a_manager_has_a_shell_statistics_and_ordered_logs_of_all_nodes() {
    let file = "services: { all: { BASE, deploy: { mode: global } }, tty: { BASE, tty: true } }";
    let cluster = cluster();
    let stack = Stack::new(&cluster, "far", file);
    stack.deploy(&[]).unwrap();
    let exec = |task: &str, script: &str| {
        cluster.node(0).shoal(&["service", "exec", task, "sh", "-c", script]).unwrap()
    };
    assert_eq!(exec("far_all@node2", "exit 7").status.code(), Some(7));
    assert_eq!(exec("far_tty.2", "true").message().unwrap(), "far_tty.2 has no running task");
    let turns = ["far_all@node3", "far_tty.1", "far_all@node1", "far_all@node2", "far_all@node3"];
    for (count, task) in turns.into_iter().enumerate() {
        exec(task, &format!("echo {count} >/proc/1/fd/1")).ok().unwrap();
        let is_logged = || {
            ensure!(stack.shoal("stack logs far").lines().count() > count);
            Ok(())
        };
        wait_for("the line", patiently(), is_logged).unwrap();
    }
    let counts = |flags: &str| -> String {
        let shown = stack.shoal(&format!("stack logs far {flags}"));
        shown.lines().filter_map(|line| line.trim_end().chars().last()).collect()
    };
    assert_eq!([counts("-t"), counts("all")], ["01234", "0234"]);
    let shown = stack.shoal("stack logs -t far");
    assert!(shown.contains("@node2    | 3"), "{shown}");
    let times: Vec<&str> = shown.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(counts(&format!("--since {} --until {}", times[1], times[3])), "123");

    exec("far_all@node3", "head -c 30000000 /dev/zero >/dev/shm/large").ok().unwrap();
    for command in ["service stats far_all", "node stats", "node stats node3"] {
        let shown =
            stack.shoal(&format!("{command} --no-stream --format {{{{.Node}}}}={{{{.MemUsage}}}}"));
        let used = shown.lines().find_map(|row| row.strip_prefix("node3=")?.split_once("MiB"));
        assert!(used.is_some_and(|(mib, _)| mib.parse::<f64>().unwrap() > 28.0), "{shown}");
    }
}
