mod rules;

use crate::*;
use serde_json::{Value, json};
use shoal_files::{FileIdentity, MergeSummary, PathKind, PathReport};
use shoal_labels::{ANONYMOUS, BIND_PATHS, BINDS, BINDS_IN_PLACE, FIRST_NODE, VOLUME_COPIES};
use shoal_model::binds::{FilesImage, FilesInPlace};
use std::{collections::BTreeMap, error::Error};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const DATA: &str = "/srv/shop/data";

/// The stack `shop` in `/srv/shop`, and a cluster of three nodes.
struct Case {
    stack: Stack,
    survey: Survey,
    local: Local,
}

#[derive(Default)]
struct Local {
    kinds: BTreeMap<String, PathKind>,
    /// The result of every comparison.
    difference: MergeSummary,
}

impl Project for Local {
    fn kind(&self, path: &str) -> PathKind {
        self.kinds.get(path).copied().unwrap_or_default()
    }

    fn report(&self, path: &str) -> PathReport {
        let kind = self.kind(path);
        PathReport { kind, files: kind.has_content().then_some(1), ..PathReport::default() }
    }

    fn compare(&mut self, _: &Comparison) -> Result<MergeSummary, NotCompared> {
        Ok(self.difference.clone())
    }

    fn is_fresh_checkout(&self, _: &str, lacking: &[String]) -> bool {
        lacking.iter().any(|file| file.ends_with(".key"))
    }

    fn pack(&mut self, path: &str, _: &str) -> Result<Packed, Box<dyn Error>> {
        if self.kind(path) == PathKind::Special {
            return Err("a socket".into());
        }
        let image = FilesImage { repository: "shop_files-1".into(), id: "0".repeat(64) };
        Ok(Packed { image, amount: "1 file".into(), is_new: true })
    }
}

fn id(node: &str) -> NodeId {
    NodeId(node.to_owned())
}

/// From the short syntax.
fn mount(text: &str) -> Value {
    let parts = Vec::from_iter(text.split(':'));
    let kind = if text.starts_with(['.', '/']) { "bind" } else { "volume" };
    let source =
        if text.starts_with('.') { stack::joined("/srv/shop", parts[0]) } else { parts[0].into() };
    json!({ "Type": kind, "Source": source, "Target": parts[1], "ReadOnly": parts.len() > 2 })
}

impl Case {
    fn outside() -> Case {
        let node = |name: &str| NodeSurvey {
            hostname: name.into(),
            is_available: true,
            ..NodeSurvey::default()
        };
        Case {
            stack: Stack { name: "shop".into(), directory: "/srv/shop".into(), ..Stack::default() },
            survey: Survey {
                nodes: NODES.map(|name| (id(name), node(name))).into(),
                ..Survey::default()
            },
            local: Local::default(),
        }
    }

    fn on_n2() -> Case {
        let mut case = Case::outside();
        case.stack.identity = Some(FileIdentity { boot: "n2".into(), device: 1, inode: 1 });
        case.has("n2", "/srv/shop", "project").identity = case.stack.identity.clone();
        case
    }

    fn has(&mut self, node: &str, path: &str, content: &str) -> &mut PathReport {
        let report = PathReport {
            kind: PathKind::Directory,
            digest: Some(content.into()),
            ..PathReport::default()
        };
        self.survey.nodes.get_mut(&id(node)).unwrap().paths.entry(path.into()).or_insert(report)
    }

    fn service(&mut self, name: &str, mounts: &[&str]) -> &mut Service {
        for text in mounts {
            let source = Source { is_relative: text.starts_with('.'), creates: true };
            self.stack.sources.insert(mount(text)["Source"].as_str().unwrap().into(), source);
        }
        let mounts = Vec::from_iter(mounts.iter().map(|text| mount(text)));
        let template =
            serde_json::from_value(json!({ "ContainerSpec": { "Mounts": mounts } })).unwrap();
        self.stack.services.push(Service { name: name.into(), template, ..Service::default() });
        self.allow(name, &NODES);
        self.stack.services.last_mut().unwrap()
    }

    fn allow(&mut self, service: &str, nodes: &[&str]) {
        self.survey.services.entry(service.into()).or_default().suitable =
            nodes.iter().map(|it| id(it)).collect();
    }

    /// The last service runs on a node with this mount.
    fn runs(&mut self, node: &str, text: &str) -> &mut Deployed {
        let service = self.stack.services.last_mut().unwrap();
        self.survey.services.get_mut(&service.name).unwrap().running.insert(id(node));
        let mounts = vec![serde_json::from_value(mount(text)).unwrap()];
        service.deployed.insert(Deployed { mounts, ..Deployed::default() })
    }

    fn claim(&mut self, name: &str, node: &str, service: &str) {
        let claim = Claim {
            name: name.into(),
            node: Some(id(node)),
            service: service.into(),
            ..Claim::default()
        };
        self.survey.claims.push(Claim { is_in_use: !service.is_empty(), ..claim });
        self.survey.copies.entry(name.into()).or_default().insert(id(node));
    }

    fn plan(&mut self) -> Result<Plan, PlanError> {
        for node in self.survey.nodes.values_mut() {
            for path in self.stack.survey_request().paths {
                node.paths.entry(path).or_default();
            }
        }
        plan(&self.stack, &self.survey, &mut self.local)
    }
}

fn kept(plan: &Plan) -> Vec<String> {
    plan.paths.iter().map(|keep| format!("{}@{}", keep.path, keep.node.0)).collect()
}

fn mounted(plan: &Plan, service: &str, target: &str) -> Value {
    json!(plan.services[service].mounts[target])
}

fn warns(plan: &Plan, words: &str) -> bool {
    plan.notes.iter().any(|note| note.weight == Weight::Warning && note.text.contains(words))
}

#[test]
fn only_compose_on_a_node_mounts_read_only_files_in_place_and_other_clients_keep_that() {
    let planned = |mut case: Case, is_compose: bool, deployed: Option<&String>| {
        case.stack.is_compose = is_compose;
        case.local.kinds.insert("/srv/shop/certs".into(), PathKind::Directory);
        let mounts = ["./certs:/certs/:ro", "./missing:/missing:ro", "state:/state"];
        let labels = deployed.map(|label| (BINDS_IN_PLACE.to_owned(), label.clone()));
        case.service("web", &mounts).deployed =
            labels.map(|label| Deployed { labels: [label].into(), ..Deployed::default() });
        case.plan().unwrap().services.remove("web").unwrap()
    };
    let web = planned(Case::on_n2(), true, None);
    let label = &web.labels[BINDS_IN_PLACE];
    let files: FilesInPlace = serde_json::from_str(label).unwrap();
    let copy = web.mounts["/certs/"][0].source.as_ref().unwrap();
    assert_eq!(files.path_for("/certs", copy), Some("/srv/shop/certs"));
    assert_eq!(files.path_for("/certs", "shop_files-2"), None);
    assert!(files.originals.len() == 1 && files.node == "n2" && web.labels[FIRST_NODE] == "n2");
    assert!(!planned(Case::on_n2(), false, None).labels.contains_key(BINDS_IN_PLACE));
    assert!(!planned(Case::outside(), true, None).labels.contains_key(BINDS_IN_PLACE));
    assert_eq!(planned(Case::outside(), true, Some(label)).labels[BINDS_IN_PLACE], *label);
}

#[test]
fn on_a_node_data_is_created_in_place_and_its_readers_follow() {
    let mut case = Case::on_n2();
    case.service("db", &["./data/db:/d"]);
    case.service("backup", &["./data:/b:ro"]);
    case.service("web", &["./site.conf:/c:ro"]).replicas = Replicas::Several;
    let plan = case.plan().unwrap();
    assert_eq!(kept(&plan), ["/srv/shop/data/db@n2"]);
    assert!(plan.paths[0].create.contains("/srv/shop/data/db"));
    assert_eq!(plan.services["backup"].labels[BIND_PATHS], r#"["/srv/shop/data/db"]"#);
    assert_eq!(mounted(&plan, "web", "/c")[0]["Type"], "image");
    assert!(!plan.services["web"].labels.contains_key(BIND_PATHS));
}

#[test]
fn different_copies_stop_the_deployment_until_one_is_chosen() {
    let mut case = Case::on_n2();
    case.service("db", &["./data:/d"]);
    case.has("n3", DATA, "rows");
    assert_eq!(kept(&case.plan().unwrap()), ["/srv/shop/data@n3"]);
    case.has("n1", DATA, "").kind = PathKind::Directory;
    assert!(
        matches!(case.plan(), Err(PlanError::SeveralCopies { nodes, .. }) if nodes == "n1, n3")
    );
    case.claim(DATA, "n1", "");
    assert!(case.plan().unwrap().notes[0].text.contains("used in place on n1"));
}

#[test]
fn a_released_stack_keeps_its_node_and_its_mounts_from_any_machine() {
    for mut case in [Case::on_n2(), Case::outside()] {
        case.service("db", &["./data:/d"]);
        case.runs("n3", "/opt/shop/data:/d");
        case.has("n1", "/opt/shop/data", "stale");
        case.has("n3", "/opt/shop/data", "rows");
        let plan = case.plan().unwrap();
        assert_eq!(kept(&plan), ["/opt/shop/data@n3"]);
        assert_eq!(mounted(&plan, "db", "/d")[0], mount("/opt/shop/data:/d"));
        assert!(!plan.services["db"].labels.contains_key(ANONYMOUS));
    }
}

#[test]
fn data_that_has_vanished_is_not_replaced_by_an_empty_directory() {
    let mut case = Case::on_n2();
    case.service("db", &["./data:/d"]);
    case.runs("n2", "./data:/d").labels.insert(BIND_PATHS.into(), json!([DATA]).to_string());
    case.claim(DATA, "n2", "db");
    assert!(matches!(case.plan(), Err(PlanError::Vanished { .. })));
}

#[test]
fn from_outside_an_edited_path_becomes_read_only_unless_the_node_has_more() {
    let planned = |on_node: u64, rewritten: &[&str]| {
        let mut case = Case::outside();
        case.local.kinds.insert(DATA.into(), PathKind::Directory);
        case.local.difference.unsent.push("content/site.conf".into());
        case.local.difference.rewritten.extend(rewritten.iter().map(ToString::to_string));
        case.service("web", &["./data:/d:ro"]);
        case.runs("n2", "./data:/d");
        case.has("n2", DATA, "settings").files = Some(on_node);
        case.claim(DATA, "n2", "web");
        case.plan()
    };
    assert_eq!(mounted(&planned(1, &[]).unwrap(), "web", "/d")[0]["Type"], "image");
    assert!(planned(2, &[]).is_err() && planned(1, &["content/state"]).is_err());
}

#[test]
fn from_outside_a_path_and_its_parent_share_one_volume() {
    let mut case = Case::outside();
    case.service("db", &["./data/db:/d"]);
    case.service("backup", &["./data:/b:ro"]);
    let plan = case.plan().unwrap();
    let db = &mounted(&plan, "db", "/d")[0];
    assert_eq!(db["Source"], "shop_project-path.data");
    assert_eq!(db["VolumeOptions"]["Subpath"], "content/db");
    assert_eq!(mounted(&plan, "backup", "/b")[0]["Source"], db["Source"]);
    assert!(plan.paths.is_empty());
}

#[test]
fn a_path_does_not_become_a_volume_unnoticed_while_a_node_is_silent() {
    let mut case = Case::outside();
    case.service("db", &["./data:/d"]);
    case.survey.nodes.get_mut(&id("n2")).unwrap().is_silent = true;
    case.survey.manager = id("n1");
    assert!(warns(&case.plan().unwrap(), "n2 did not respond"));

    case.survey.manager = id("n2");
    assert!(matches!(case.plan(), Err(PlanError::SilentManager { node, .. }) if node == "n2"));

    case.claim("shop_project-path.data", "n3", "db");
    assert!(!warns(&case.plan().unwrap(), "did not respond"));
}

#[test]
fn a_volume_stays_in_use_when_a_parent_is_mounted_or_a_node_deploys() {
    for mut case in [Case::outside(), Case::on_n2()] {
        case.claim("shop_project-path.data.db", "n3", "db");
        case.service("db", &["./data/db:/d"]);
        case.service("backup", &["./data:/b"]);
        let plan = case.plan().unwrap();
        assert_eq!(mounted(&plan, "db", "/d")[0]["Source"], "shop_project-path.data.db");
        let inner = &mounted(&plan, "backup", "/b")[1];
        assert_eq!([&inner["Source"], &inner["Target"]], ["shop_project-path.data.db", "/b/db"]);
        assert_eq!(plan.services["backup"].labels[FIRST_NODE], "n3");
    }
}

#[test]
fn a_stack_s_new_volumes_go_to_one_node_as_far_as_constraints_allow() {
    let planned = |edit: fn(&mut Case)| {
        let mut case = Case::outside();
        case.service("app", &["./uploads:/u"]);
        case.service("db", &["shop_rows:/d"]);
        case.service("queue", &["shop_jobs:/d"]);
        edit(&mut case);
        let plan = case.plan().unwrap();
        ["app", "db"].map(|name| plan.services[name].labels[FIRST_NODE].clone())
    };
    assert_eq!(planned(|_| {}), ["n1", "n1"]);
    assert_eq!(planned(|case| case.claim("shop_jobs", "n3", "queue")), ["n3", "n3"]);
    let overlapping = |case: &mut Case| {
        case.allow("app", &["n1", "n2"]);
        case.allow("db", &["n2", "n3"]);
    };
    assert_eq!(planned(overlapping), ["n2", "n2"]);
    let apart = |case: &mut Case| {
        case.allow("app", &["n1"]);
        case.allow("db", &["n3"]);
    };
    assert_eq!(planned(apart), ["n1", "n3"]);
}

#[test]
fn services_that_are_linked_by_a_third_get_one_node() {
    let mut case = Case::on_n2();
    case.service("db", &["shop_socket:/s"]);
    case.service("app", &["shop_socket:/s", "./data:/d"]);
    assert_eq!(case.plan().unwrap().services["db"].labels[FIRST_NODE], "n2");
    case.has("n2", DATA, "").kind = PathKind::Directory;
    case.claim("shop_socket", "n1", "db");
    assert!(matches!(case.plan(), Err(PlanError::NoCommonNode { .. })));
}

#[test]
fn an_absolute_path_with_local_data_keeps_its_replicas() {
    let mut case = Case::outside();
    case.stack.is_of_files = true;
    case.survey.manager = id("n2");
    case.service("db", &["/var/lib/db:/d", "/etc/localtime:/t", "/var/run/docker.sock:/s"]);
    case.has("n3", "/var/lib/db", "rows");
    case.service("nas", &["/mnt/nas:/d"]);
    for node in NODES {
        case.has(node, "/mnt/nas", node).is_shared = true;
    }
    case.service("cache", &["/var/cache/a:/d"]).labels.insert(BINDS.into(), "Free".into());
    case.service("agent", &["/var/lib/agent:/d"]).replicas = Replicas::Global;
    case.service("web", &["/var/www:/d"]).replicas = Replicas::Several;
    let plan = case.plan().unwrap();
    let mut paths = kept(&plan);
    paths.sort();
    assert_eq!(paths, ["/var/lib/db@n3", "/var/www@n2"]);
    assert_eq!(mounted(&plan, "agent", "/d")[0]["BindOptions"]["CreateMountpoint"], true);
    assert_eq!(mounted(&plan, "db", "/s")[0]["BindOptions"], Value::Null);
}

#[test]
fn only_a_service_s_own_settings_give_its_data_several_copies() {
    let mut case = Case::outside();
    case.stack.is_of_files = true;
    let spread = json!([{ "Spread": { "SpreadDescriptor": "node.labels.rack" } }]);
    let services = [
        ("plain", "a:/d", json!(null), true),
        ("constrained", "b:/d", json!({ "Constraints": ["node.role==worker"] }), true),
        ("named", "{{.Service.Name}}:/d", json!({ "Preferences": [], "MaxReplicas": 0 }), true),
        ("spread", "c:/d", json!({ "Preferences": spread }), false),
        ("limited", "d:/d", json!({ "MaxReplicas": 1 }), false),
        ("slots", "e-{{.Task.Slot}}:/d", json!(null), false),
        ("nodes", "f-{{.Node.ID}}:/d", json!(null), false),
    ];
    for (name, mount, placement, _) in &services {
        let service = case.service(name, &[mount, &format!("{name}-logs:/logs")]);
        service.replicas = Replicas::Several;
        service.template.placement = serde_json::from_value(placement.clone()).unwrap();
    }
    case.service("agent", &["g:/d"]).replicas = Replicas::Global;
    let plan = case.plan().unwrap();
    for (name, _, _, has_one) in services {
        assert_eq!(plan.services[name].labels.contains_key(VOLUME_COPIES), has_one, "{name}");
    }
    assert!(!plan.services["agent"].labels.contains_key(VOLUME_COPIES));
}

#[test]
fn data_is_not_gathered_if_replicas_with_a_limit_for_each_node_mount_it() {
    for shared in ["/var/reports:/r", "reports:/r"] {
        let mut case = Case::outside();
        case.stack.is_of_files = true;
        case.service("vault", &[shared]).replicas = Replicas::Several;
        case.service("other", &["uploads:/u"]).replicas = Replicas::Several;
        let web = case.service("web", &[shared]);
        web.replicas = Replicas::Several;
        web.template.placement = serde_json::from_value(json!({ "MaxReplicas": 2 })).unwrap();
        case.stack.data_on_several_nodes = web.data_on_several_nodes().into_iter().collect();
        let plan = case.plan().unwrap();
        let has_one_copy = |name: &str| plan.services[name].labels.contains_key(VOLUME_COPIES);
        assert_eq!(["vault", "web", "other"].map(has_one_copy), [false, false, true], "{shared}");
        assert!(kept(&plan).is_empty(), "{shared}");
    }
}

#[test]
fn a_reader_goes_to_the_only_node_that_has_its_files() {
    let mut case = Case::outside();
    case.service("player", &["/mnt/music:/m:ro"]);
    case.has("n3", "/mnt/music", "songs");
    assert_eq!(kept(&case.plan().unwrap()), ["/mnt/music@n3"]);
}

#[test]
fn members_that_are_pinned_apart_each_keep_their_own_directory() {
    let mut case = Case::outside();
    for node in ["n1", "n2"] {
        case.service(node, &["/var/lib/etcd:/d"]);
        case.allow(node, &[node]);
        case.has(node, "/var/lib/etcd", node);
    }
    let plan = case.plan().unwrap();
    assert_eq!(kept(&plan), ["/var/lib/etcd@n1", "/var/lib/etcd@n2"]);
    assert!(plan.paths.iter().all(|keep| !keep.choose));
}

#[test]
fn unsendable_files_are_only_accepted_for_a_task_that_runs_beside_them() {
    let mut case = Case::on_n2();
    case.local.kinds.insert("/srv/shop/media".into(), PathKind::Special);
    case.service("player", &["./media:/m:ro", "./data:/d"]);
    assert_eq!(mounted(&case.plan().unwrap(), "player", "/m")[0]["Type"], "bind");
    case.service("web", &["./media:/m:ro"]);
    assert!(matches!(case.plan(), Err(PlanError::Unsendable { .. })));
}

#[test]
fn without_a_survey_mounts_stay_as_they_are_and_no_volume_is_dropped() {
    let mut case = Case::outside();
    case.service("db", &["./data:/d"]);
    case.survey.nodes.clear();
    let plan = case.plan().unwrap();
    assert!(plan.services["db"].mounts.is_empty() && warns(&plan, "must exist on every node"));
    case.claim("shop_project-path.data", "n1", "db");
    assert!(matches!(case.plan(), Err(PlanError::NoSurvey)));
}

#[test]
fn a_volume_that_is_bound_to_a_directory_is_created_where_that_is() {
    let mut case = Case::outside();
    let options = json!({ "DriverConfig": { "Options": { "o": "bind", "device": "/disk" } } });
    let container = case.service("db", &["shop_rows:/d"]).template.container_spec.as_mut().unwrap();
    container.mounts.as_mut().unwrap()[0].volume_options = serde_json::from_value(options).unwrap();
    assert!(warns(&case.plan().unwrap(), "a volume is bound to /disk"));
    case.has("n3", "/disk", "").kind = PathKind::Directory;
    assert_eq!(case.plan().unwrap().services["db"].labels[FIRST_NODE], "n3");
}

#[test]
fn another_path_within_the_project_is_not_taken_for_another_checkout() {
    let mut case = Case::on_n2();
    case.service("db", &["./data:/d"]);
    case.runs("n2", "./old/data:/d");
    case.has("n2", "/srv/shop/old/data", "rows");
    assert!(matches!(case.plan(), Err(PlanError::Stopped(_))));
    case.stack.consents.leave_data.push("./old/data".into());
    assert_eq!(kept(&case.plan().unwrap()), ["/srv/shop/data@n2"]);
}

#[test]
fn constraints_that_no_node_meets_are_named() {
    let mut case = Case::outside();
    case.service("web", &[]);
    case.allow("web", &[]);
    assert!(warns(&case.plan().unwrap(), "web cannot start until"));
    case.service("db", &["/srv/data:/data"]);
    case.allow("db", &[]);
    assert!(matches!(case.plan(), Err(PlanError::NoSuitableNode { .. })));
}

#[test]
fn from_outside_a_new_host_path_is_created_on_the_manager() {
    let mut case = Case::outside();
    case.survey.manager = id("n3");
    case.service("db", &["/mnt/db:/d"]);
    assert_eq!(kept(&case.plan().unwrap()), ["/mnt/db@n3"]);
}
