//! What a Compose project has outside its named volumes: a container's own files, the host's files
//! and the volumes that its image declares.
use crate::fixture::{own_swarm, sh, sh_fails, sh_until};

const PROJECT: &str = r#"
shoal create --name base shoal-web:1; shoal export base | shoal import -c 'VOLUME /db/data' - db:1
mkdir -p /var/lib/shop/certs; cd /var/lib/shop; echo one >certs/key
cat >compose.yaml <<'END'
x-base: &base
  command: sh -c 'httpd -f & wait; exit 1'
  stop_signal: SIGKILL
  deploy: { restart_policy: { delay: 100ms }, update_config: { monitor: 100ms } }
services:
  app:
    <<: *base
    image: shoal-web:1
    volumes: ["./certs:/certs:ro"]
    post_start: [{ command: "sh -c 'sleep ${PAUSE:-0}; echo $$WORD >>log; exit ${CODE:-0}'", working_dir: /, environment: [WORD=up] }]
    pre_stop: [{ command: "sh -c 'echo down >>/log'" }]
  cache: { <<: *base, image: "db:1" }
  db: { <<: *base, image: "db:1", volumes: ["rows:${ROWS:-/db/data}"] }
volumes: { rows: {} }
END"#;

#[test]
fn a_container_keeps_what_it_has_outside_named_volumes() {
    let cluster = own_swarm(2);
    let node = cluster.node(0);
    sh(node, PROJECT);
    let script = |line: &str| format!("cd /var/lib/shop; c() {{ shoal compose \"$@\"; }}; {line}");
    let run = |line: &str| sh(node, &script(line));
    let becomes = |line: &str, words: &str| sh_until(node, &script(line), words);
    let log = "c exec app cat /log | xargs";

    run("shoal node update --availability pause node2; c up --wait --pull never");
    run("shoal node update --availability active node2; c exec db sh -c 'echo row >/db/data/row'");
    assert_eq!(
        run("echo two >certs/new; mv certs/new certs/key; c exec app cat /certs/key"),
        "two"
    );
    assert_eq!(run(&format!("c restart app >&2; {log}")), "up down up");
    run("c exec app killall httpd || true");
    becomes(log, "up down up up");
    assert_eq!(run(&format!("c stop app >&2; c start app >&2; {log}")), "up down up up down up");
    assert_eq!(run(&format!("c up --wait --force-recreate --pull never app >&2; {log}")), "up");

    let hidden = "shop_db at /db/data would get empty storage";
    sh_fails(node, &script("ROWS=/db c up --wait --pull never"), hidden);

    // The drain comes before the node has reported this write.
    run("c exec cache sh -c 'echo kept >/db/data/row'");
    run("shoal node update --availability drain --move-volumes node1");
    becomes("shoal service ps -f desired-state=running shop_cache", "node2");
    becomes("c exec cache cat /db/data/row", "kept");
    becomes("c exec app cat /certs/key", "two");

    // A container that ends before its hook has its own result.
    assert_eq!(run("PAUSE=100 c run --rm -T --pull never app echo hi"), "hi");
    sh_fails(node, &script("PAUSE=2 CODE=3 c up -d --pull never app"), "");
    becomes(
        "shoal service ps --no-trunc shop_app",
        "post_start hook has failed: non-zero exit (3)",
    );
}
