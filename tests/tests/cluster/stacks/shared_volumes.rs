//! A volume that replicas share, and that a staging copy names too.
use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    status::advised,
};

const PROJECT: &str = r#"
mkdir blog; cd blog
cat >compose.yaml <<'END'
services:
  web: { image: "shoal-web:1", stop_signal: SIGKILL, restart: always, scale: 2, volumes: ["up:/up"] }
volumes: { up: { name: uploads } }
END"#;

#[test]
fn replicas_move_with_their_one_copy_and_another_stack_neither_writes_nor_deletes_it() {
    let cluster = own_swarm(2);
    let node = cluster.node(0);
    sh(node, PROJECT);
    let script = |line: &str| format!("cd blog; c() {{ shoal compose \"$@\"; }}; {line}");
    let run = |line: &str| sh(node, &script(line));
    let read = "for i in 1 2 3; do c exec --index $i web cat /up/photo; done | xargs";

    run("c up -d; c exec web sh -c 'echo cat >/up/photo'; shoal service scale blog_web=3");
    assert_eq!(run(read), "cat cat cat");
    run("shoal volume move uploads; c up -d --scale web=3");
    assert_eq!(run(read), "cat cat cat");

    sh_fails(node, &script("c -p staging up -d"), "--share-data uploads");
    sh_fails(
        node,
        &script("c -p staging run web touch /up/x"),
        "run --share-data uploads web touch",
    );
    run("c down");
    sh_fails(node, &script("c -p staging up -d"), "the data of the stack blog");
    run("c -p staging -f compose.yaml down -v; c up -d --scale web=3");
    assert_eq!(run(read), "cat cat cat");

    run("c -p staging up -d --share-data uploads");
    assert!(!run("shoal status --all || true").contains("same program"));
    run("c -p staging down -v");
    run("shoal service create -d --name copy_web -l com.docker.stack.namespace=copy \
         --stop-signal SIGKILL --mount src=uploads,dst=/up shoal-web:1");
    let second = advised(node, "second-writer", "service copy_web");
    run(&format!("c -p copy up -d {}", second.command("--share-data *", &[])));
    second.gone();
    run("c -p copy down -v");
    assert_eq!(run(read), "cat cat cat");
    let removal = run("c -p blog down -v");
    assert_eq!(removal.matches("Deleting volume uploads on ").count(), 2, "{removal}");
}

#[test]
fn separate_copies_are_merged_and_a_limit_is_lifted_as_the_status_advises() {
    let cluster = own_swarm(2);
    let node = cluster.node(0);
    sh(node, PROJECT);
    let run = |line: &str| sh(node, &format!("cd blog; c() {{ shoal compose \"$@\"; }}; {line}"));
    run(
        "echo 'services: { web: { deploy: { labels: { shoal.volume.copies: per-node } } } }' >apart.yaml",
    );
    run(
        "c -f compose.yaml -f apart.yaml up -d; for i in 1 2; do c exec --index $i web touch /up/$i; done",
    );
    sh_until(node, "shoal volume ls --cluster | grep -c uploads", "2");
    run("c up -d");
    assert_eq!(run("c exec --index 1 web ls /up"), "1");

    let split = advised(node, "volume-split", "service blog_web");
    let choice = split.command("shoal volume use * *", &[]);
    let other = if choice.ends_with("node1") { "node2" } else { "node1" };
    let merge = split.command("shoal volume backup --node NODE * | *", &[("NODE", other)]);
    run(&format!("{choice}; {merge}"));
    split.gone();
    sh_until(node, "shoal compose -p blog exec --index 2 web ls /up | xargs", "1 2");

    run("shoal service update -d --replicas-max-per-node 2 --replicas 3 blog_web");
    advised(node, "volume-unavailable", "service blog_web")
        .follow("shoal service update --replicas-max-per-node 0 *", &[]);
}
