//! What the commands of `shoal compose` ask of the planner.
use super::*;
use shoal_labels::{RUN_OF, STOPPED};

const SHOP: &str = "
services:
  db: { image: 'db:1' }
  web:
    image: 'web:1'
    depends_on: [db]
    ports: ['80:80']
    healthcheck: { test: 'true' }
    deploy:
      replicas: 3
      labels: { shoal.http.host: shop.example, shoal.policy.allow-to: pay.example }
  other: { image: 'other:1' }
";

fn only(file: &str, keys: &[&str]) -> Request {
    Request { only: Some(keys.iter().map(ToString::to_string).collect()), ..request(file) }
}

fn running_once(file: &str, keys: &[&str]) -> Request {
    let run = OneOff { key: "web".into(), name: "shop_web-run-1".into(), ..OneOff::default() };
    Request { run: Some(run), keeps_existing: true, ..only(file, keys) }
}

fn actions(plan: &Plan) -> Vec<(&str, Action)> {
    plan.services.iter().map(|service| (service.spec.name(), service.action)).collect()
}

#[test]
fn services_that_are_not_named_are_neither_deployed_nor_awaited_nor_orphans() {
    let plan = settled(&only(SHOP, &["web"]), &Cluster::default(), &[]);
    assert_eq!(actions(&plan), [("shop_web", Action::Create)]);
    assert!(plan.services[0].needs.is_empty());
    let plan = settled(&Request { prune: true, ..only(SHOP, &["db"]) }, &running(SHOP), &[]);
    assert_eq!(actions(&plan), [("shop_db", Action::Keep)]);
    assert!(plan.steps.is_empty() && !plan.needs_revision(&only(SHOP, &["db"])));
}

#[test]
fn a_run_has_the_policy_but_not_the_traffic_of_its_service_and_changes_no_other() {
    let edited = SHOP.replace(":1", ":2");
    let request = running_once(&edited, &["db", "web"]);
    let plan = settled(&request, &running(SHOP), &[]);
    assert_eq!(actions(&plan), [("shop_db", Action::Keep), ("shop_web-run-1", Action::Create)]);
    assert_eq!(plan.services[0].spec.image(), "db:1");
    let job = json!(plan.services[1].spec);
    let labels = json!({
        "com.docker.stack.namespace": "shop", "shoal.policy.allow-to": "pay.example", RUN_OF: "shop_web",
    });
    assert_eq!(job["Labels"], labels);
    assert_eq!(job["Mode"]["ReplicatedJob"]["TotalCompletions"], 1);
    assert_eq!(job["TaskTemplate"]["ContainerSpec"]["Image"], "web:2");
    assert!(job["EndpointSpec"].is_null(), "{job}");
    assert!(job["TaskTemplate"]["Networks"][0]["Aliases"].is_null(), "{job}");
    assert!(!plan.needs_revision(&request));
    assert_eq!(plan.content(), running(SHOP).revisions[0].content);
}

#[test]
fn a_deployment_of_one_service_records_the_others_as_they_were() {
    let request = only(&SHOP.replace(":1", ":2"), &["db"]);
    let plan = settled(&request, &running(SHOP), &[("db", changes(&["Image"]))]);
    assert!(plan.needs_revision(&request));
    let content = plan.content();
    let images = BTreeSet::from_iter(content.services.iter().filter_map(|service| service.image()));
    assert_eq!(images, BTreeSet::from(["db:2", "other:1", "web:1"]));
}

#[test]
fn a_run_is_refused_if_it_would_get_another_volume_than_its_service() {
    let file = "
services: { web: { image: web, volumes: ['data:/data'] } }
volumes: { data: { name: 'data-{{.Task.Slot}}' } }";
    let refusal = plan(&running_once(file, &["web"]), &Cluster::default(), &mut NoFiles);
    assert!(matches!(refusal, Err(PlanError::TemplatedMount { .. })), "{refusal:?}");
}

#[test]
fn a_start_restores_what_a_stop_has_changed() {
    for deploy in [
        "{ replicas: 3 }",
        "{ replicas: 2, labels: { shoal.scale.max: '5', shoal.scale.cpu: 70% } }",
        "{ mode: global, placement: { constraints: [node.role==worker] } }",
        "{ mode: replicated-job, replicas: 2 }",
    ] {
        let mut cluster =
            running(&format!("services: {{ web: {{ image: a, deploy: {deploy} }} }}"));
        let before = web(&mut cluster).spec.clone();
        let halted = stopped(&stopped(&before, None).unwrap(), Some(30)).unwrap();
        assert!(halted.label(STOPPED).is_some() && halted.label("shoal.scale.max").is_none());
        assert!(halted.mode != before.mode || halted.task_template != before.task_template);
        web(&mut cluster).spec = halted;
        let plan = Plan::starting("shop", &[("web".into(), Vec::new())], &cluster, false).unwrap();
        assert_eq!(actions(&plan), [("shop_web", Action::Update)]);
        assert_eq!(plan.services[0].spec, before, "{deploy}");
    }
}

#[test]
fn only_an_explicit_no_prevents_a_restart_after_a_failure() {
    let condition = |keys: &str| {
        let request = request(&format!("services: {{ web: {{ image: a, {keys} }} }}"));
        let plan = settled(&request, &Cluster::default(), &[]);
        json!(plan.services[0].spec)["TaskTemplate"]["RestartPolicy"]["Condition"].clone()
    };
    assert_eq!(condition("restart: 'no'"), "none");
    assert_eq!(condition(""), json!(null));
    assert_eq!(condition("restart: 'no', deploy: { restart_policy: { condition: any } }"), "any");
}

#[test]
fn a_deployment_and_a_run_are_refused_if_a_task_s_volumes_are_on_different_nodes() {
    let file = "
services: { web: { image: web, volumes: ['data:/data', 'before:/before'] } }
volumes: { data: {}, before: { external: true } }";
    let planned = |request: &Request, of_before: &str| {
        let mut cluster = Cluster::default();
        for (volume, node) in [("shop_data", "n1"), ("before", of_before)] {
            let id = shoal_bind_mounts::NodeId(node.to_owned());
            let surveyed = cluster.survey.nodes.entry(id.clone()).or_default();
            surveyed.hostname = node.to_owned();
            cluster.survey.copies.insert(volume.to_owned(), [id].into());
        }
        plan(request, &cluster, &mut NoFiles)
    };
    for request in [request(file), running_once(file, &["web"])] {
        planned(&request, "n1").unwrap();
        let refusal = planned(&request, "n2").unwrap_err().to_string();
        assert!(refusal.ends_with("`shoal volume move before n1`"), "{refusal}");
    }
    let cache = file.replace("data: {}", "data: { labels: { shoal.volume.disposable: 'true' } }");
    planned(&request(&cache), "n2").unwrap();
}
