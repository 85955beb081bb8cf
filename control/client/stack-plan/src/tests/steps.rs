//! The steps and messages for one change at a time.
mod changes;
mod compose;

use crate::*;
use serde_json::json;
use shoal_bind_mounts::{Packed, Project};
use shoal_files::PathKind;
use shoal_model::{
    Timestamp, docker,
    previews::{Preview, Replaces},
    stacks::{History, Outcome, Revision, RevisionNumber},
};
use shoal_stackfile::Source;
use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fmt::Write as _,
};

const WEB: &str = "services: { web: { image: 'web:1', environment: [A=1] } }";
const BOTH: &str = "
services:
  db: { image: 'db:1' }
  web: { image: 'web:1', depends_on: { db: { restart: true } } }
";

struct NoFiles;

impl Project for NoFiles {
    fn kind(&self, _: &str) -> PathKind {
        PathKind::Missing
    }

    fn pack(&mut self, path: &str, _: &str) -> Result<Packed, Box<dyn Error>> {
        Err(path.into())
    }
}

fn request(file: &str) -> Request {
    let source = Source { path: "/shop/compose.yml".into(), text: file.into() };
    let files = |_: &str| Ok(Vec::new());
    let unset = |_: &str| None;
    let file = shoal_stackfile::load(&[source], "/shop", &files, &unset, &mut BTreeSet::new());
    let (stack, _) =
        shoal_stackfile::convert(&file.unwrap(), "/shop", &files, &unset, &unset).unwrap();
    Request { stack: stack.typed("shop").unwrap(), ..Request::default() }
}

/// Services without a preview in `changed` are unchanged.
fn settled(request: &Request, cluster: &Cluster, changed: &[(&str, Preview)]) -> Plan {
    let mut previews =
        BTreeMap::from_iter(cluster.services.keys().map(|name| (name.clone(), Preview::default())));
    previews.extend(changed.iter().map(|(key, preview)| (format!("shop_{key}"), preview.clone())));
    let mut plan = plan(request, cluster, &mut NoFiles).unwrap();
    plan.settle(request, cluster, &previews);
    plan
}

fn changes(fields: &[&str]) -> Preview {
    let fields = fields.iter().map(ToString::to_string).collect();
    Preview { fields, replaces: Replaces::All, ..Preview::default() }
}

fn images(running: &str, loaded: &str) -> Preview {
    Preview {
        running_image: Some(running.into()),
        loaded_image: Some(loaded.into()),
        ..Preview::default()
    }
}

fn revision(plan: &Plan, outcome: Outcome) -> Revision {
    Revision {
        number: RevisionNumber(1),
        finished: Some(Timestamp(10)),
        outcome,
        content: plan.content(),
        ..Revision::default()
    }
}

/// The cluster after a first deployment.
fn running(file: &str) -> Cluster {
    let mut cluster = Cluster::default();
    let plan = settled(&request(file), &cluster, &[]);
    cluster.revisions.push(revision(&plan, Outcome::Succeeded));
    for request in plan.networks {
        let network = serde_json::from_value(json!(request)).unwrap();
        cluster.networks.insert(request.name, docker::Network { id: Some("n1".into()), ..network });
    }
    for ServicePlan { key, spec, .. } in plan.services {
        cluster.services.insert(
            spec.name().to_owned(),
            LiveService { id: key, spec, ..LiveService::default() },
        );
    }
    cluster
}

fn web(cluster: &mut Cluster) -> &mut LiveService {
    cluster.services.get_mut("shop_web").unwrap()
}

fn lines(plan: &Plan, cluster: &Cluster) -> Vec<String> {
    plan.lines(cluster, &History::default())
}

#[test]
fn an_unchanged_stack_needs_no_request_and_no_revision() {
    let mut cluster = running(BOTH);
    web(&mut cluster).spec.set_force_update(4);
    let plan = settled(&request(BOTH), &cluster, &[]);
    assert!(plan.services.iter().all(|service| service.action == Action::Keep));
    assert_eq!(plan.services[1].spec.force_update(), 4);
    assert!(plan.is_unchanged(&cluster) && plan.messages.warnings.is_empty(), "{plan:?}");
}

#[test]
fn a_job_runs_again_without_a_revision() {
    let file = BOTH.replace("restart: true", "condition: service_completed_successfully");
    let cluster = running(&file);
    let plan = settled(&request(&file), &cluster, &[]);
    assert_eq!(
        lines(&plan, &cluster)[..2],
        ["Would not change service shop_db", "  runs the job again"]
    );
    assert!(plan.is_unchanged(&cluster));
}

#[test]
fn a_paused_update_is_sent_again() {
    let mut cluster = running(WEB);
    web(&mut cluster).has_failed_update = true;
    assert_eq!(settled(&request(WEB), &cluster, &[]).services[0].action, Action::Repeat);
}

#[test]
fn a_new_image_under_the_same_tag_replaces_the_tasks() {
    let cluster = running(WEB);
    let same = settled(&request(WEB), &cluster, &[("web", images("old", "old"))]);
    assert_eq!(same.services[0].action, Action::Keep);
    let plan = settled(&request(WEB), &cluster, &[("web", images("old", "new"))]);
    assert_eq!(lines(&plan, &cluster), ["Would update service shop_web: image new"]);
    assert_eq!(plan.services[0].spec.force_update(), 1);
    assert_eq!(plan.content().services[0].image_id.as_deref(), Some("new"));
}

#[test]
fn a_new_image_starts_no_run_outside_a_schedule() {
    let file = WEB.replace("environment: [A=1]", "deploy: { labels: [shoal.schedule=@daily] }");
    let mut cluster = running(&file);
    let plan = settled(&request(&file), &cluster, &[("web", images("old", "new"))]);
    let spec = &plan.services[0].spec;
    assert_eq!(spec.force_update(), 0);
    assert_ne!(spec.task_template, web(&mut cluster).spec.task_template);
    web(&mut cluster).spec = spec.clone();
    assert_eq!(&settled(&request(&file), &cluster, &[]).services[0].spec, spec);
}

#[test]
fn an_image_is_looked_up_once_and_only_if_the_flag_asks_for_it() {
    let file = BOTH.replace("db:1", "web:1");
    let always = Request { resolve: Resolve::Always, ..request(&file) };
    let changed = Request { resolve: Resolve::Changed, ..request(BOTH) };
    assert_eq!(always.images_to_look_up(&running(&file)), ["web:1"].into());
    assert_eq!(changed.images_to_look_up(&running(&file)), ["db:1"].into());
}

#[test]
fn a_restart_that_a_killed_client_owes_happens_at_the_next_attempt() {
    let mut cluster = running(BOTH);
    let release = request(&BOTH.replace("db:1", "db:2"));
    let first =
        settled(&release, &cluster, &[("db", changes(&["TaskTemplate.ContainerSpec.Image"]))]);
    cluster.revisions.push(revision(&first, Outcome::Interrupted));
    let second = settled(&release, &cluster, &[]);
    assert_eq!(lines(&second, &cluster)[1], "Would update service shop_web: restart after db");
    web(&mut cluster).spec = second.services[1].spec.clone();
    assert_eq!(settled(&release, &cluster, &[]).services[1].action, Action::Keep);
}

#[test]
fn a_new_service_waits_for_the_tasks_that_a_killed_client_has_left_stopping() {
    let mut cluster = running(WEB);
    cluster.stopping.push(LiveTask { service_id: "gone".into(), ..LiveTask::default() });
    let wait = Step::AwaitStop { service_ids: ["gone".to_owned()].into() };
    assert_eq!(settled(&request(BOTH), &cluster, &[]).steps, [wait]);
    assert!(settled(&request(WEB), &cluster, &[]).is_unchanged(&cluster));
}

#[test]
fn an_orphan_is_named_unless_it_is_pruned_or_in_another_profile() {
    let cluster = running(BOTH);
    let warnings = settled(&request(WEB), &cluster, &[]).messages.warnings;
    assert!(warnings[0].starts_with("shop_db: orphaned"), "{warnings:?}");
    let mut pruning = Request { prune: true, ..request(WEB) };
    assert_eq!(
        lines(&settled(&pruning, &cluster, &[]), &cluster)[0],
        "Would remove service shop_db"
    );
    pruning.stack.left_out.push("db".into());
    let plan = settled(&pruning, &cluster, &[]);
    assert!(plan.steps.is_empty() && plan.messages.warnings.is_empty(), "{plan:?}");
}

#[test]
fn each_changed_setting_of_a_network_is_applied_or_named() {
    let with = |keys: &str| format!("{WEB}\nnetworks: {{ default: {{ {keys} }} }}");
    let plain = running(WEB);
    let plan = settled(&request(&with("attachable: true")), &plain, &[]);
    assert_eq!(lines(&plan, &plain)[0], "Would make network shop_default attachable");
    for keys in [
        "driver: macvlan",
        "driver_opts: { encrypted: '' }",
        "enable_ipv6: true",
        "internal: true",
        "ipam: { config: [{ subnet: 10.9.0.0/24 }] }",
        "labels: [a=b]",
    ] {
        let (key, _) = keys.split_once(':').unwrap();
        let file = with(keys);
        let warnings = |file: &str, cluster: &Cluster| {
            settled(&request(file), cluster, &[]).messages.warnings.concat()
        };
        assert!(warnings(&file, &plain).contains(key), "added {key}");
        assert_eq!(warnings(&file, &running(&file)), "");
        // A file without subnets accepts any.
        assert_eq!(warnings(WEB, &running(&file)).contains(key), key != "ipam", "dropped {key}");
    }
}

#[test]
fn only_hand_made_settings_that_would_be_lost_are_listed() {
    let mut cluster = running(WEB);
    let spec = &mut web(&mut cluster).spec;
    spec.set_label("shoal.http.host", "shop.example");
    spec.set_label("kept-by-the-manager", "1");
    spec.container_mut().env = Some(["A=1", "MOVED=1", "TOKEN=hunter2"].map(String::from).into());
    let preview = changes(&["Labels.shoal.http.host", "TaskTemplate.ContainerSpec.Env"]);
    let plan = settled(&request(&WEB.replace("A=1", "MOVED=1")), &cluster, &[("web", preview)]);
    let text = plan.messages.warnings.concat();
    assert!(text.contains("were made by hand: label shoal.http.host, variable TOKEN. "), "{text}");
}

#[test]
fn without_an_earlier_file_every_removed_setting_may_be_hand_made() {
    let mut cluster = running(WEB);
    cluster.revisions[0].outcome = Outcome::Adopted;
    let preview = changes(&["TaskTemplate.ContainerSpec.Env"]);
    let plan = settled(&request(&WEB.replace("A=1", "B=1")), &cluster, &[("web", preview)]);
    assert!(plan.messages.warnings[0].contains("may have been made by hand: variable A. "));
}

#[test]
fn moving_a_hand_made_setting_into_the_file_is_recorded() {
    let edited = WEB.replace("A=1", "A=2");
    let cluster = Cluster { revisions: running(WEB).revisions, ..running(&edited) };
    assert!(!settled(&request(&edited), &cluster, &[]).is_unchanged(&cluster));
}

#[test]
fn a_rollback_removes_only_the_services_that_came_later() {
    let rollback = Request::restoring("shop", &running(WEB).revisions[0]);
    let mut cluster = running(BOTH);
    for (created, removals) in [(5, 0), (15, 1)] {
        cluster.services.get_mut("shop_db").unwrap().created = Some(Timestamp(created));
        assert_eq!(settled(&rollback, &cluster, &[]).deployment().removed.len(), removals);
    }
}

#[test]
fn a_rollback_runs_the_earlier_image_although_its_tag_has_moved() {
    let mut cluster = running(WEB);
    cluster.revisions[0].content.services[0].image_id = Some("old".into());
    let rollback = Request::restoring("shop", &cluster.revisions[0]);
    let plan = settled(&rollback, &cluster, &[("web", images("new", "new"))]);
    assert_eq!(plan.steps, [Step::NameImage { id: "old".into(), name: "shop_web:old".into() }]);
    web(&mut cluster).spec = plan.services[0].spec.clone();
    let again = settled(&rollback, &cluster, &[("web", images("old", "old"))]);
    assert_eq!(again.services[0].spec.image(), "shop_web:old");
    assert_eq!(settled(&request(WEB), &cluster, &[]).services[0].spec.image(), "web:1");
}

#[test]
fn a_rollback_stops_if_a_config_is_gone() {
    let cluster = running(
        "{ services: { web: { image: web, configs: [a] } }, configs: { a: { content: x } } }",
    );
    let error = plan(&Request::restoring("shop", &cluster.revisions[0]), &cluster, &mut NoFiles)
        .unwrap_err();
    assert!(error.to_string().contains("the config shop_a of shop_web is gone"), "{error}");
}

#[test]
fn a_restart_passes_down_a_long_chain() {
    let mut file = "services:\n  s0: { image: web }\n".to_owned();
    for index in 1..200 {
        let needs = format!("{{ s{}: {{ restart: true }} }}", index - 1);
        writeln!(file, "  s{index}: {{ image: web, depends_on: {needs} }}").unwrap();
    }
    let plan = settled(&request(&file), &running(&file), &[("s100", images("old", "new"))]);
    let updated = plan.services.iter().filter(|service| service.action == Action::Update);
    assert_eq!(updated.count(), 100);
}

const PROXIED: &str = "
services: { web: { image: 'web:1', networks: [default, proxy] } }
networks: { proxy: { external: true } }
";

/// Adds a bridge of the Compose project `app`, with a container of each project in `users`.
fn add_bridge(cluster: &mut Cluster, name: &str, subnet: &str, users: &[&str]) {
    let network = json!({
        "Name": name,
        "Driver": "bridge",
        "IPAM": { "Config": [{ "Subnet": subnet }] },
        "Labels": { COMPOSE_PROJECT: "app" },
    });
    let users = users.iter().map(|project| NetworkUser {
        name: format!("{project}-1"),
        project: Some((*project).to_owned()),
    });
    cluster.local_networks.push(LocalNetwork {
        id: "b1".into(),
        settings: serde_json::from_value(network).unwrap(),
        users: users.collect(),
    });
    let listed = docker::Network { scope: Some("local".into()), ..docker::Network::default() };
    cluster.networks.insert(name.into(), listed);
}

fn taking_over(file: &str) -> Request {
    let mut request = request(file);
    let mut takeover = takeover::Takeover { host: "n1".into(), ..takeover::Takeover::default() };
    takeover.orders.project = "app".into();
    takeover.apply(&BTreeMap::new(), &mut request);
    request
}

#[test]
fn the_manager_checks_the_overlay_for_a_bridge_which_keeps_only_a_chosen_subnet() {
    for (subnet, is_kept) in [("172.18.0.0/16", false), ("10.7.0.0/24", true)] {
        let mut cluster = Cluster::default();
        add_bridge(&mut cluster, "proxy", subnet, &[]);
        let overlay = settled(&request(PROXIED), &cluster, &[]).deployment().networks.remove(0);
        assert_eq!(overlay.name, "proxy");
        assert_eq!(overlay.driver.as_deref(), Some("overlay"));
        assert_eq!(overlay.ipam.is_some(), is_kept);
    }
}

#[test]
fn a_project_stops_after_bridges_are_replaced_and_before_its_network_is_created_again() {
    let mut cluster = Cluster::default();
    add_bridge(&mut cluster, "proxy", "172.18.0.0/16", &[]);
    add_bridge(&mut cluster, "shop_default", "172.19.0.0/16", &["app"]);
    let plan = settled(&taking_over(PROXIED), &cluster, &[]);
    assert!(
        matches!(
            plan.steps[..],
            [
                Step::ReplaceBridge { .. },
                Step::TakeOver { claims_volumes: true, .. },
                Step::CreateNetwork(_)
            ]
        ),
        "{plan:?}"
    );
    assert!(lines(&plan, &cluster)[1].starts_with("Would take over the Compose project app"));
}

#[test]
fn a_repeated_takeover_claims_no_volume_again() {
    let plan = settled(&taking_over(WEB), &running(WEB), &[]);
    assert!(matches!(plan.steps[..], [Step::TakeOver { claims_volumes: false, .. }]), "{plan:?}");
}

#[test]
fn a_bridge_with_containers_stops_the_plan() {
    for (request, network, remedy) in [
        (request(PROXIED), "proxy", "shoal network connect proxy app-1"),
        (request(WEB), "shop_default", "--take-over=app"),
        (taking_over(WEB), "shop_default", "`shoal network disconnect shop_default other-1`"),
    ] {
        let mut cluster = Cluster::default();
        add_bridge(&mut cluster, network, "172.18.0.0/16", &["app", "other"]);
        let error = plan(&request, &cluster, &mut NoFiles).unwrap_err().to_string();
        assert!(error.contains(remedy), "{error}");
    }
}

#[test]
fn a_bundle_is_deployed_with_its_own_digest_and_variables() {
    let mut bundle = Request { is_bundle: true, ..request(WEB) };
    let service = bundle.stack.services.get_mut("web").unwrap();
    service.intent = shoal_stackfile::Intent::default();
    service.spec.container_mut().image = Some("web:1@sha256:new".into());
    let wanted = service.spec.clone();
    let plan = settled(&bundle, &running(WEB), &[("web", changes(&["Image"]))]);
    assert_eq!(plan.services[0].spec.image(), wanted.image());
    assert_eq!(plan.services[0].spec.variables(), ["A=1"]);
}
