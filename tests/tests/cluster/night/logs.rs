use crate::fixture::{own_swarm, sh, sh_fails, sh_until};

#[test]
fn the_first_tasks_lines_outlive_many_crashes_and_the_stack_until_their_time_is_over() {
    let cluster = own_swarm(2);
    let (one, crashes) = (cluster.node(0), shoal_common::effort::short_or_long(8, 50));
    sh(
        one,
        &format!(
            r#"shoal stack deploy -d --resolve-image never -c - shop <<'END'
services:
  web:
    image: shoal-web:1
    command: [sh, -c, "echo >>/data/n; n=$$(wc -l </data/n); echo crash $$n.; test $$n = {crashes}"]
    volumes: ["count:/data"]
    deploy:
      restart_policy: {{condition: on-failure, delay: 0s}}
      placement: {{constraints: [node.role==worker]}}
volumes: {{count: {{}}}}
END"#
        ),
    );
    sh_until(one, "shoal service logs --ended shop_web", &format!("crash {crashes}."));
    sh(one, "shoal stack rm shop");
    sh_until(cluster.node(1), "echo \"[$(shoal ps -aq)]\"", "[]");
    let lines = sh(one, "shoal service logs --ended --no-task-ids --since 48h shop_web");
    assert!(
        lines.lines().eq((1..=crashes).map(|n| format!("shop_web.1@node2    | crash {n}."))),
        "{lines}"
    );
    cluster.node(1).restart_daemon_with(&["--ended-logs-max-age", "1ms"]).unwrap();
    sh_until(cluster.node(1), "ls logs | wc -l", "0");
    sh_fails(one, "shoal service logs --ended shop_web", "no node has logs");
}
