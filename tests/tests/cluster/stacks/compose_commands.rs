//! The everyday commands of `shoal compose`, for a database on another node than the client's.
use crate::fixture::{own_swarm, sh, sh_fails};
use shoal_tests::LbDrop;

const PROJECT: &str = r#"
mkdir -p shop/src; cd shop; echo hunter2 >password
cat >compose.yaml <<'END'
x-base: &base { image: "shoal-web:1", stop_signal: SIGKILL, restart: always }
services:
  db:
    <<: *base
    command: sh -c 'echo ready >&2; exec httpd -f -h /data'
    volumes: ["data:/data"]
    deploy:
      labels: { shoal.policy.allow-from: migrate }
      placement: { constraints: [node.role==worker] }
  web: { <<: *base, depends_on: [db], secrets: [password], scale: 2 }
  migrate: { <<: *base, profiles: [tools], depends_on: [db], command: "wget -qO- db/rows" }
  slow:
    image: "shoal-web:1"
    profiles: [tools]
    stop_grace_period: 100ms
    command: sh -c 'trap "sleep 1; echo flushed >>/data/log; exit" TERM; touch /up; while :; do sleep 0.1; done'
    volumes: ["log:/data"]
volumes: { data: {}, log: {} }
secrets: { password: { file: password } }
END
echo 'services: { web: { environment: [MODE=override] } }' >compose.override.yaml"#;

#[test]
fn a_project_is_run_with_the_commands_of_compose() {
    let cluster = own_swarm(2);
    cluster.expect_drops(LbDrop::Denied);
    let node = cluster.node(0);
    sh(node, PROJECT);
    let script = |line: &str| format!("cd shop/src; c() {{ shoal compose \"$@\"; }}; {line}");
    let run = |line: &str| sh(node, &script(line));
    let states = "c ps -a --format '{{.Service}}={{.State}}' | xargs";

    run("c up -d");
    assert_eq!(run(states), "db=running web=running web=running");
    run("echo one | c exec -T db sh -c 'cat >/data/rows'");
    assert_eq!(run("c cp db:/data/rows . && cat rows"), "one");
    assert_eq!(run("c logs --no-log-prefix db"), "ready");

    assert_eq!(run("c run --rm migrate"), "one", "the policy admits the step");
    sh_fails(node, &script("c run --rm web wget -qO- db/rows"), "Permission denied");
    let once = "c run --rm web sh -c 'cat - /run/secrets/password; echo $MODE; exit 7'";
    assert_eq!(run(&format!("echo in | {once} || echo $?")), "in\nhunter2\noverride\n7");
    for command in ["run --rm", "exec -T"] {
        let unread = format!("c {command} db head -c 3000000 /dev/zero </dev/zero | wc -c");
        assert_eq!(run(&unread), "3000000", "unread input costs no output");
    }

    let stops = run("shoal service scale -d shop_web=3 >&2; c -p shop stop");
    assert_eq!(
        stops, "Stopping service shop_web\nStopping service shop_db",
        "the revision's order"
    );
    assert_eq!(run(states), "db=exited web=exited");
    run("shoal token create --role deployer --stack shop ci >token");
    let as_deployer = |line: &str| format!("export SHOAL_TOKEN=$(cat token); {line}");
    run(&as_deployer("echo two | c run --rm db sh -c 'cat >>/data/rows'; c start; c restart db"));
    assert_eq!(run("shoal service inspect -f {{.Spec.Mode.Replicated.Replicas}} shop_web"), "3");
    assert_eq!(run(&as_deployer("c cp db:/data/rows . && cat rows")), "one\ntwo");
    assert_eq!(run("shoal service ls --format {{.Name}} | xargs"), "shop_db shop_web");

    for end in ["stop", "down"] {
        run("c up -d slow; until c exec slow test -e /up; do sleep 0.1; done");
        run(&as_deployer(&format!("c {end} -t 120 slow")));
    }
    assert_eq!(run("c run --rm slow cat /data/log"), "flushed\nflushed");

    sh_fails(node, &script(&as_deployer("c down -v")), "needs an admin");
    let removal = run("c down -v");
    assert!(removal.contains("Deleting volume shop_data on "), "{removal}");
    assert_eq!(run("c run --rm db ls -A /data"), "");
}
