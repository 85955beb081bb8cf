//! What the threat model says that the deployer of `votes` cannot do.

use super::by;
use crate::fixture::{sh, sh_fails};
use shoal_tests::{Cluster, Node};

/// Flags of `service create`, and words of their refusal.
const FLAGS: [(&str, &str); 16] = [
    ("--mount type=bind,src=/,dst=/host", "mount of the type bind"),
    (
        "--mount src=votes_a,dst=/a,volume-opt=o=bind,volume-opt=type=none,volume-opt=device=/",
        "Options",
    ),
    ("--cap-add SYS_ADMIN", "the capability"),
    ("--container-label shoal.privileged=true", "label shoal.privileged"),
    ("--network host", "not allowed for the deployer"),
    ("--log-driver syslog", "log driver syslog"),
    ("--mount src=blog_data,dst=/a", "volume blog_data"),
    ("--mount 'src={{lower `BLOG`}}_data,dst=/a'", "may belong to others"),
    ("--secret blog_key", "not found: blog_key"),
    ("--config blog_key", "not found: blog_key"),
    ("--network blog_default", "not allowed for the deployer"),
    ("-p 22:22", "port 22"),
    ("--label shoal.http.host=blog.example", "host blog.example"),
    ("--label 'traefik.http.routers.votes.rule=PathPrefix(`/`)'", "only hosts that it lists"),
    ("--label shoal.lb.canary-of=blog_web", "full name"),
    ("--label com.docker.stack.namespace=blog", "has to belong to the stack votes"),
];

/// `own` is the container of one of its tasks, on the first node.
pub(super) fn are_closed(cluster: &Cluster, own: &str) {
    let (leader, node) = (cluster.node(0), cluster.node(1));
    let blog = sh(leader, "shoal ps -q -f name=blog_web");
    let create = "service create -d --no-resolve-image --name votes_x";
    let services = FLAGS.map(|(flags, words)| (format!("{create} {flags} web:1"), words));
    let others = [
        (format!("{create} blog_web:1"), "belongs to another stack"),
        (format!("exec --privileged {own} true"), "privileged exec"),
        (format!("exec {blog} true"), "No such container"),
        ("service rm blog_web".into(), "does not belong"),
        ("service logs blog_web".into(), "does not belong"),
        ("secret rm blog_key".into(), "does not belong"),
        ("network rm blog_default".into(), "does not belong"),
        ("network create votes_bridge".into(), "another network driver"),
        ("run --rm web:1 true".into(), "needs the role admin"),
        ("tag votes_web:2 shoal-web:1".into(), "needs the role admin"),
        ("volume create votes_a".into(), "needs the role admin"),
        ("swarm join-token manager".into(), "needs the role admin"),
        ("node update --label-add a=b node1".into(), "needs the role admin"),
    ];
    for (command, words) in services.iter().chain(&others) {
        for client in ["shoal", "docker"] {
            sh_fails(node, &by("ci", &format!("{client} {command}")), words);
        }
    }
    sh_fails(node, &by("ci", "shoal token create more --role admin"), "needs the role admin");

    // Requests that no client would make. The daemon reads keys in any case, as Docker's does.
    let id =
        |kind: &str, name: &str| sh(leader, &format!("shoal {kind} inspect -f {{{{.ID}}}} {name}"));
    let (secret, first) = (id("secret", "blog_key"), id("node", "node1"));
    let spec = |container: &str| {
        format!(
            r#"-d '{{"NAME":"votes_x","tasktemplate":{{"containerspec":{{"image":"web:1",{container}}}}}}}'"#
        )
    };
    let exec = leader.api(
        "POST",
        &format!("/containers/{own}/exec"),
        r#"{"Cmd":["true"],"Privileged":true}"#,
    );
    let exec: serde_json::Value = serde_json::from_str(&exec.unwrap().body).unwrap();
    let (exec, at_first) = (exec["Id"].as_str().unwrap(), format!("-H 'Shoal-Node: {first}'"));
    for (request, words) in [
        (
            format!(
                "/services/create {}",
                spec(r#""MOUNTS":[{"TYPE":"bind","source":"/","target":"/a"}]"#)
            ),
            "type bind",
        ),
        (
            format!(
                "/services/create {}",
                spec(&format!(r#""secrets":[{{"secretid":"{secret}","secretname":"votes_key"}}]"#))
            ),
            "does not belong to the token's",
        ),
        (
            format!(r#"/containers/{own}/exec -d '{{"cmd":["true"],"PRIVILEGED":true}}'"#),
            "privileged exec",
        ),
        (format!("/exec/{exec}/start {at_first} -d '{{}}'"), "did not create this exec"),
        (format!("/containers/{blog}/json {at_first}"), "No such container"),
        (format!("/shoal/volumes/blog_data/archive {at_first}"), "needs the role admin"),
        ("/grpc -X POST -H 'Upgrade: h2c'".into(), "needs the role admin"),
        ("/session -X POST -H 'Upgrade: h2c'".into(), "needs the role admin"),
        ("/moby.buildkit.v1.Control/Prune -X POST".into(), "needs the role admin"),
        ("/v1.43//services/%62log_web".into(), "does not belong"),
        ("/shoal/ended-logs/blog_web".into(), "does not belong"),
        ("/shoal/requests?service=blog_web".into(), "does not belong"),
    ] {
        let response = sh(node, &by("ci", &format!("api {request}")));
        assert!(response.contains(words), "{request}: {response}");
    }

    // What an admin has given is closed, and so is the way back to it.
    let update = "shoal service update -d votes_far";
    sh(
        leader,
        &format!("{update} --update-delay 1h --update-order start-first --cap-add SYS_ADMIN"),
    );
    for command in ["service update -d --force votes_far", "service exec votes_far true"] {
        sh_fails(node, &by("ci", &format!("shoal {command}")), "an admin has given");
    }
    sh(leader, &format!("{update} --cap-drop SYS_ADMIN"));
    sh_fails(node, &by("ci", "docker service rollback -d votes_far"), "the capability");
}

pub(super) fn nothing_of_the_blog_is_shown(node: &Node) {
    sh(node, "shoal service create -d --name blog_stuck --constraint node.hostname==none web:1");
    let lists = "services tasks networks secrets configs containers/json?all=1 shoal/status shoal/balancers \
        shoal/requests shoal/all/connections shoal/copies shoal/volume-copies shoal/volume-moves shoal/standbys \
        shoal/backups shoal/http/routes shoal/schedules nodes info shoal/load shoal/all/overlay";
    let all = |more: &str| format!("for path in {lists}; do api /$path -f {more}; echo; done");
    let for_admin =
        sh(node, &format!("{}; {}", super::CLIENT, all("--cert tls/cert.pem --key tls/key.pem")));
    assert!(for_admin.lines().filter(|list| list.contains("blog_")).count() >= 6, "{for_admin}");
    let shown = sh(node, &by("ci", &all("")));
    assert!(shown.lines().filter(|list| list.contains("votes_")).count() >= 6, "{shown}");
    assert_eq!(shown.lines().find(|list| list.contains("blog")), None);
}
