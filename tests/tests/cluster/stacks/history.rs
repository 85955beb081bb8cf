//! A stack's lease and history with real clients. `shoal-stacks` and `shoal-roles` test each rule.
use crate::fixture::{own_swarm, sh, sh_fails, sh_until};
use shoal_tests::Node;

const PROJECT: &str = r#"
mkdir -p /var/lib/shop/data; cd /var/lib/shop; echo row >data/row
cat >compose.yml <<'END'
services:
  db:
    image: shoal-web:1
    stop_signal: SIGKILL
    environment: ["PASSWORD=hunter${RELEASE:-1}"]
    volumes: ["./data:/data"]
    deploy: {update_config: {monitor: 100ms}}
END"#;
const DEPLOY: &str = "shoal stack deploy --resolve-image never -c /var/lib/shop/compose.yml shop";
const HISTORY: &str = "shoal stack history shop --format '{{.Author}} {{.Result}}' | xargs";

/// A script of the deployer. `post PATH [BODY]` sends the lease in the file `lease`.
fn by_deployer(script: &str) -> String {
    format!(
        r#"export SHOAL_TOKEN=$(cat ci)
        post() {{ curl -sS --unix-socket "${{DOCKER_HOST#unix://}}" -H "Authorization: Bearer $SHOAL_TOKEN" \
            -H "Shoal-Stack-Lease: shop/$(cat lease)" -H 'Content-Type: application/json' -d "${{2-}}" "http://localhost$1"; }}
        {script}"#
    )
}

#[test]
fn a_deployer_continues_an_admins_stack_within_its_lease_and_its_paths() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    sh(node, PROJECT);
    sh(
        node,
        &format!("{DEPLOY}; {DEPLOY}; shoal token create --role deployer --stack shop ci >ci"),
    );
    sh(node, &by_deployer(&format!("shoal stack rm shop; RELEASE=2 {DEPLOY}")));
    assert_eq!(sh(node, "shoal service exec shop_db cat /data/row"), "row");
    assert_eq!(sh(node, HISTORY), "uid:0 succeeded token:ci succeeded");
    let shown = sh(node, &by_deployer("shoal stack history shop 2"));
    assert!(shown.contains("Env.PASSWORD") && !shown.contains("hunter"), "{shown}");
    sh_fails(node, &by_deployer("shoal stack history blog"), "does not belong to its stacks");

    a_client_records_more_than_it_may_deploy_and_stalls(node);
    sh_fails(node, "shoal stack rollback shop 3", "has only that token's rights");
    let late = sh(node, &by_deployer(r#"post /configs/create '{"Name":"shop_a","Data":"YQ=="}'"#));
    assert!(late.contains("lost its lock"), "{late}");
    sh_until(node, HISTORY, "token:ci interrupted");
}

fn a_client_records_more_than_it_may_deploy_and_stalls(node: &Node) {
    let script = r#"touch lease
        post /shoal/stacks/shop/lease | grep -oE '[0-9a-f]{32}' >granted; mv granted lease
        spec=$(shoal service inspect -f '{{json .Spec}}' shop_db | sed 's/"Env":/"CapabilityAdd":["NET_ADMIN"],&/')
        post /shoal/stacks/shop/begin '{"Content":{"Services":[{"Name":"db","Spec":'"$spec"'}]}}'"#;
    let begun = sh(node, &by_deployer(script));
    assert!(begun.contains("in-progress"), "{begun}");
}
