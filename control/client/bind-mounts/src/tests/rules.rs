//! What stops a deployment, and what must not. `shoal-stack-plan` tests whole sequences of edits.
use super::*;
use shoal_model::{
    data::{AnonymousOwner, DataId},
    engines::{
        ComposeLabels, Container, ContainerMount, DockerState, Engine, EngineReport, EngineVolume,
    },
    stacks::MountRecord,
};

impl Case {
    #[track_caller]
    fn refusal(&mut self) -> String {
        self.stack.command = "deploy".into();
        match self.plan() {
            Err(PlanError::Stopped(objections)) => objections.to_string(),
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn stops_because(&mut self, cause: &str) {
        let text = self.refusal();
        assert_eq!(text.lines().filter(|line| line.ends_with(cause)).count(), 1, "{text}");
    }

    #[track_caller]
    fn advises(&mut self, first_command: &str) {
        let text = self.refusal();
        let mut remedies = text.lines().skip_while(|line| !line.ends_with(':'));
        assert!(remedies.nth(1).unwrap().trim().starts_with(first_command), "{text}");
    }

    fn node(&mut self, node: &str) -> &mut NodeSurvey {
        self.survey.nodes.get_mut(&id(node)).unwrap()
    }

    fn engines(&mut self, node: &str) -> &mut EngineReport {
        self.node(node).engines.get_or_insert_default()
    }

    fn orphan(&mut self, name: &str, text: &str) -> &mut Orphan {
        let mounts = vec![serde_json::from_value(mount(text)).unwrap()];
        let deployed = Deployed { mounts, ..Deployed::default() };
        self.stack.orphans.push_mut(Orphan { name: name.into(), deployed, fate: Fate::Stays })
    }

    fn volume(&mut self, name: &str, kind: PathKind) {
        self.claim(name, "n1", "");
        self.node("n1").volumes.insert(name.into(), PathReport { kind, ..PathReport::default() });
    }

    fn declare(&mut self, name: &str, key: &str) {
        self.stack.is_of_files = true;
        self.stack.project = "old".into();
        self.stack
            .volumes
            .insert(name.into(), Volume { key: key.into(), is_external: name == key });
    }

    fn container(&mut self, project: &str, path: &str) -> &mut Container {
        self.has("n2", path, "rows");
        self.engines("n2").containers.push_mut(Container {
            engine: Engine::Docker,
            id: "c1".into(),
            name: "db-1".into(),
            compose: Some(ComposeLabels {
                project: project.into(),
                service: "db".into(),
                ..ComposeLabels::default()
            }),
            is_running: true,
            mounts: vec![ContainerMount {
                target: "/d".into(),
                volume: None,
                path: path.into(),
                is_writable: true,
            }],
            ..Container::default()
        })
    }
}

fn record(service: &str) -> MountRecord {
    MountRecord {
        service: service.into(),
        target: "/d".into(),
        source: "./data".into(),
        data: DataId::parse(DATA),
        nodes: [id("n2")].into(),
        is_writable: true,
    }
}

#[test]
fn a_mount_does_not_leave_a_path_at_which_its_image_would_put_an_empty_volume() {
    for (mounts, declared, stops) in [
        (&["rows:/db"][..], "/db/data", true),
        (&[], "/db/data", true),
        (&["rows:/db"], "/db", false),
        (&["rows:/db"], "/db/log", false),
        (&["rows:/db/data/"], "/db/data", false),
    ] {
        let mut case = Case::on_n2();
        case.service("shop_db", mounts).image = "db".into();
        case.runs("n2", "rows:/db/data").image = "db:latest@sha256:1".into();
        case.claim("rows", "n2", "shop_db");
        assert!(case.stack.survey_request().wants_engines);
        let node = case.survey.nodes.get_mut(&id("n2")).unwrap();
        let report = PathReport { kind: PathKind::Directory, ..PathReport::default() };
        node.volumes.insert("rows".into(), report);
        let volumes = &mut node.engines.get_or_insert_default().image_volumes;
        volumes.insert("db:latest@sha256:1".into(), [declared.to_owned()].into());
        assert_eq!(case.plan().is_err(), stops, "{mounts:?} {declared}");
        if stops {
            assert!(case.refusal().contains("shop_db at /db/data would get empty storage"));
            case.stack.consents.leave_data.push("rows".into());
            case.plan().unwrap();
        }
    }
}

#[test]
fn a_renamed_service_s_mount_is_not_hidden_either_but_a_tool_may_mount_the_data_anywhere() {
    for (target, is_renamed, stops) in
        [("/db", true, true), ("/backup", true, false), ("/db", false, false)]
    {
        let mut case = Case::outside();
        case.service("shop_new", &[&format!("rows:{target}")]).image = "db".into();
        case.volume("rows", PathKind::Directory);
        case.engines("n1").image_volumes.insert("db".into(), ["/db/data".to_owned()].into());
        if is_renamed {
            case.orphan("shop_db", "rows:/db/data").fate = Fate::Pruned;
        } else {
            case.service("shop_db", &["rows:/db/data"]);
            case.runs("n1", "rows:/db/data");
        }
        assert_eq!(case.plan().is_err(), stops, "{target} {is_renamed}");
    }
}

#[test]
fn a_written_anonymous_volume_is_neither_hidden_by_a_moved_mount_nor_dropped_by_a_new_image() {
    for (mount, image, is_written, cause) in [
        ("rows:/db/data", "db:17", true, Some("shop_db at /db/data would get other storage")),
        ("rows:/db", "db:18", true, Some("the new image of shop_db has no volume at /db/data")),
        ("rows:/db/data", "db:17", false, None),
        ("rows:/db", "db:18", false, None),
        ("rows:/db", "db:17.1", true, None),
        ("rows:/db", "db:unknown", true, None),
    ] {
        let mut case = Case::outside();
        case.service("shop_db", &[mount]).image = image.into();
        case.runs("n1", "rows:/db").image = "db:17".into();
        case.volume("rows", PathKind::Directory);
        let id = AnonymousOwner::new(&"a".repeat(25), None);
        let anonymous = id.volume(1, "/db/data");
        case.volume(&anonymous, PathKind::Directory);
        case.survey.claims.retain(|claim| is_written || claim.name != anonymous.as_str());
        case.survey.owners.push(Owner {
            id,
            stack: "shop".into(),
            service: "shop_db".into(),
            is_removed: false,
            image: Some("db:17".into()),
            slot: 1,
            volumes: [anonymous.clone()].into(),
        });
        for (image, path) in [("db:17", "/db/data"), ("db:17.1", "/db/data"), ("db:18", "/db")] {
            case.engines("n1").image_volumes.insert(image.into(), [path.to_owned()].into());
        }
        if let Some(cause) = cause {
            assert!(case.refusal().contains(cause), "{}", case.refusal());
            case.stack.consents.leave_data.push(anonymous.to_string());
        }
        case.plan().unwrap();
    }
}

#[test]
fn a_renamed_service_does_not_start_beside_its_predecessor() {
    let mut case = Case::on_n2();
    case.service("shop_postgres", &["./data:/d"]);
    case.orphan("shop_db", "./data:/d");
    let danger = "shop_postgres would be a second writer of /srv/shop/data, which the orphaned service shop_db still writes";
    let expected = format!(
        "{danger}
  To remove the former service first, and keep its data:
    deploy --prune
  If both may write it at the same time:
    deploy --share-data /srv/shop/data

Nothing was changed, to protect the data of shop_postgres"
    );
    assert_eq!(case.refusal(), expected);
    case.stack.orphans[0].fate = Fate::Pruned;
    assert!(case.plan().unwrap().stop_first.contains("shop_db"));
}

#[test]
fn data_may_be_shared_on_purpose() {
    let reasons: [fn(&mut Case); 4] = [
        |case| case.stack.orphans[0].fate = Fate::Inactive,
        |case| case.stack.consents.share_data.push("./data".into()),
        |case| case.survey.idle.extend(["shop_old".to_owned()]),
        |case| case.runs("n2", "./data:/d").is_stopped = false,
    ];
    for reason in reasons {
        let mut case = Case::on_n2();
        case.service("shop_db", &["./data:/d"]);
        case.orphan("shop_old", "./data:/d");
        reason(&mut case);
        case.plan().unwrap();
    }
}

#[test]
fn a_container_on_the_same_path_stops_a_writer_but_a_backup_tool_does_not() {
    let mut case = Case::on_n2();
    case.service("shop_db", &["./data:/d"]);
    case.container("backups", "/srv");
    case.plan().unwrap();
    case.container("old", DATA);
    case.advises("deploy --take-over=old");
    case.stack.adoption =
        Some(Adoption { project: "old".into(), node: id("n2"), ..Adoption::default() });
    case.plan().unwrap();
    case.container("", DATA).compose = None;
    case.advises("docker update --restart=no db-1 && docker stop db-1");
}

#[test]
fn another_stack_may_share_an_absolute_path_but_no_project_path() {
    let mut case = Case::on_n2();
    case.survey.neighbours.push(Neighbour {
        stack: "old".into(),
        is_same_project: false,
        record: record("old_db"),
    });
    case.service("shop_db", &["/srv/shop/data:/d"]);
    case.plan().unwrap();
    case.service("shop_web", &["./data:/d"]);
    case.advises("# mount a named volume or another path at /d");
    assert!(case.refusal().contains("shoal stack rm --detach=false old"));
}

#[test]
fn the_same_program_needs_consent_for_the_path_of_a_stopped_stack() {
    use shoal_model::data::{Danger, DangerKind, DataId};
    let mut case = Case::on_n2();
    case.service("shop_db", &["/srv/shop/data:/d"]);
    case.plan().unwrap();
    case.survey.dangers.push(Danger {
        service: "shop_db".into(),
        data: DataId::parse("/srv/shop/data"),
        nodes: Default::default(),
        kind: DangerKind::SameProgram { stack: "old".into(), is_removed: false },
        what: "shop_db would be a second writer".into(),
        remedy: String::new(),
    });
    case.advises("# for this stack only, mount another volume or path than /srv/shop/data");
    case.stack.consents.share_data.push("/srv/shop/data".into());
    case.plan().unwrap();
}

#[test]
fn a_renamed_volume_passes_only_if_the_old_one_is_known_to_be_empty_or_the_new_one_is_filled() {
    let mut case = Case::outside();
    case.service("shop_db", &["shop_new:/d"]);
    case.runs("n1", "shop_old:/d");
    case.volume("shop_old", PathKind::Empty);
    case.plan().unwrap();
    case.node("n1").volumes.clear();
    case.stops_because("its data may be in shop_old on n1");
    case.volume("shop_new", PathKind::Empty);
    case.advises("shoal volume convert shop_old shop_new");
    case.volume("shop_new", PathKind::Directory);
    assert!(warns(&case.plan().unwrap(), "shop_new replaces shop_old"));
}

#[test]
fn another_program_with_the_same_target_is_no_rename() {
    let mut case = Case::outside();
    case.volume("shop_cache", PathKind::Directory);
    case.orphan("shop_cache", "shop_cache:/data").deployed.image = "redis:7".into();
    case.service("shop_store", &["shop_store:/data"]).image = "minio".into();
    assert!(warns(&case.plan().unwrap(), "no longer mounts shop_cache"));
    case.stack.services[0].image = "library/redis:8".into();
    case.advises("shoal volume convert shop_cache shop_store");
}

#[test]
fn a_volume_does_not_start_empty_beside_the_compose_project_s() {
    let mut case = Case::outside();
    case.service("shop_db", &["shop_rows:/d"]);
    case.declare("shop_rows", "rows");
    case.node("n3").is_silent = true;
    let plan = case.plan().unwrap();
    assert!(plan.mounts[0].is_new && warns(&plan, "n3 did not respond"));
    case.engines("n2").docker = DockerState::Unreadable("denied".into());
    case.stops_because("Docker on n2 may have its data: denied");
    case.engines("n2").volumes.push(EngineVolume {
        engine: Engine::Docker,
        name: "old_rows".into(),
        ..EngineVolume::default()
    });
    case.advises("deploy --take-over=old");
    case.claim("old_rows", "n3", "");
    case.advises("shoal volume convert old_rows shop_rows");
    case.stack.consents.leave_data.push("old_rows".into());
    assert!(warns(&case.plan().unwrap(), "stays in old_rows on n3"));
}

#[test]
fn the_revision_of_an_undone_takeover_does_not_hide_the_project_s_volume() {
    let mut case = Case::outside();
    case.service("shop_db", &["shop_rows:/d"]);
    case.declare("shop_rows", "rows");
    let record = case.plan().unwrap().mounts.remove(0).record;
    case.survey.earlier.push(PastMount {
        stack: "shop".into(),
        is_running: false,
        started: Default::default(),
        age: 1,
        image: None,
        record,
    });
    case.engines("n2").volumes.push(EngineVolume {
        engine: Engine::Docker,
        name: "old_rows".into(),
        ..EngineVolume::default()
    });
    case.advises("deploy --take-over=old");
}

#[test]
fn a_laptop_finds_the_path_of_a_stopped_compose_project() {
    let mut case = Case::outside();
    case.service("shop_db", &["./data:/d"]);
    case.container("shop", "/opt/shop/data").is_running = false;
    case.advises("deploy --take-over=shop");
    let paths = [(DATA.into(), "/opt/shop/data".into())].into();
    case.stack.adoption =
        Some(Adoption { project: "shop".into(), node: id("n2"), paths, ..Adoption::default() });
    assert_eq!(kept(&case.plan().unwrap()), ["/opt/shop/data@n2"]);
}

#[test]
fn only_a_service_with_several_copies_may_create_its_external_volume() {
    let mut case = Case::outside();
    case.service("shop_db", &["rows:/d"]);
    case.declare("rows", "rows");
    case.stops_because("the external volume rows was not found");
    case.stack.services[0].replicas = Replicas::Global;
    case.plan().unwrap();
    case.stack.services[0].replicas = Replicas::Several;
    case.stops_because("was not found");
    case.volume("rows", PathKind::Empty);
    case.plan().unwrap();
}

#[test]
fn replicas_on_an_external_volume_of_a_file_server_are_not_gathered() {
    let mut case = Case::outside();
    case.service("shop_web", &["uploads:/u"]).replicas = Replicas::Several;
    case.declare("uploads", "uploads");
    case.survey.with_one_copy.insert("shop_web".into());
    let of_server = PathReport { kind: PathKind::Special, ..PathReport::default() };
    case.node("n1").volumes.insert("uploads".into(), of_server);
    let labels = &case.plan().unwrap().services["shop_web"].labels;
    assert!(!labels.contains_key(VOLUME_COPIES) && !labels.contains_key(FIRST_NODE), "{labels:?}");
}

#[test]
fn a_deployer_stays_with_the_recorded_path_without_a_warning() {
    let mut case = Case::outside();
    case.service("shop_postgres", &["./data:/d"]);
    case.claim(DATA, "n2", "shop_db");
    case.survey.earlier.push(PastMount {
        stack: "shop".into(),
        is_running: false,
        started: Default::default(),
        age: 1,
        image: None,
        record: record("shop_db"),
    });
    let plan = plan(&case.stack, &case.survey, &mut case.local).unwrap();
    assert_eq!(plan.services["shop_postgres"].labels[BIND_PATHS], json!([DATA]).to_string());
    assert!(plan.paths.is_empty() && !warns(&plan, ""), "{plan:?}");
}

#[test]
fn edits_that_cannot_reach_a_host_path_stop_the_deployment() {
    let mut case = Case::outside();
    case.service("shop_web", &["./data:/d"]);
    case.has("n2", DATA, "pages");
    case.local.kinds.insert(DATA.into(), PathKind::Directory);
    assert!(!warns(&case.plan().unwrap(), ""));
    case.local.difference.unsent.push("content/index.html".into());
    case.advises("deploy --keep-files ./data");
    assert!(case.refusal().contains("rsync -rlcu /srv/shop/data/ n2:/srv/shop/data/"));
    case.stack.consents.keep_files.push("./data".into());
    case.plan().unwrap();
}

#[test]
fn the_nearer_flag_decides_about_a_missing_file() {
    let mut case = Case::outside();
    case.service("shop_web", &["./data:/d"]);
    case.volume("shop_project-path.data", PathKind::Directory);
    case.local.kinds.insert(DATA.into(), PathKind::Directory);
    case.local.difference.lacking = vec!["content/old".into(), "content/uploads/1".into()];
    case.stack.consents.delete_files.push(String::new());
    case.stack.consents.keep_files.push("data/uploads/".into());
    assert!(case.refusal().contains("lacks 1 file"));
    case.stack.consents.delete_files.push("./data".into());
    let settlement = &case.plan().unwrap().seeds["shop_project-path.data"].settlement;
    assert_eq!(
        json!([settlement.delete, settlement.keep]),
        json!([["content/old"], ["content/uploads/1"]])
    );
}

#[test]
fn read_only_files_are_not_removed_because_git_ignores_them() {
    let deployed = format!("shop_files-0:{}", "1".repeat(64));
    let mut case = Case::outside();
    case.service("shop_web", &["./data:/d:ro"]);
    case.runs("n1", "a:/d").mounts =
        serde_json::from_value(json!([{ "Type": "image", "Source": deployed, "Target": "/d" }]))
            .unwrap();
    case.local.difference.lacking = vec!["content/site.key".into()];
    assert_eq!(mounted(&case.plan().unwrap(), "shop_web", "/d")[0]["Source"], deployed);
    case.local.kinds.insert(DATA.into(), PathKind::Directory);
    case.advises("deploy --keep-files ./data");
    case.local.difference.lacking = vec!["content/tracked.conf".into()];
    assert_ne!(mounted(&case.plan().unwrap(), "shop_web", "/d")[0]["Source"], deployed);
}

#[test]
fn a_node_s_directory_can_replace_the_volume_that_a_laptop_has_created() {
    let mut case = Case::on_n2();
    case.service("shop_db", &["./data:/d"]);
    case.runs("n1", "shop_project-path.data:/d");
    case.volume("shop_project-path.data", PathKind::Directory);
    case.local.kinds.insert(DATA.into(), PathKind::Directory);
    case.local.difference.conflicts.push("content/pg_control".into());
    let text = case.refusal();
    assert!(
        text.contains("deploy --leave-data shop_project-path.data") && !text.contains("tee"),
        "{text}"
    );
    case.stack.consents.leave_data.push("shop_project-path.data".into());
    assert_eq!(kept(&case.plan().unwrap()), ["/srv/shop/data@n2"]);
}

#[test]
fn a_rollback_returns_to_a_configuration_file_but_not_to_old_data() {
    let mut case = Case::outside();
    case.stack.is_rollback = true;
    case.service("shop_web", &["/srv/old:/d"]);
    case.runs("n1", "/srv/new:/d");
    case.has("n1", "/srv/old", "one");
    case.has("n1", "/srv/new", "two");
    assert_eq!(mounted(&case.plan().unwrap(), "shop_web", "/d")[0]["Source"], "/srv/new");
    for path in ["/srv/old", "/srv/new"] {
        case.has("n1", path, "").kind = PathKind::Text;
    }
    assert!(case.plan().unwrap().services["shop_web"].mounts.is_empty());
}

#[test]
fn a_node_that_has_not_listed_its_containers_is_named() {
    let mut case = Case::outside();
    case.service("shop_db", &["shop_rows:/d"]);
    case.volume("shop_rows", PathKind::Directory);
    case.engines("n2");
    assert!(warns(&case.plan().unwrap(), "cannot check whether a container on n1"));
}

/// Deployed services, each with a path and a volume of its own, and a path that all share.
fn large(services: usize) -> Case {
    let mut case = Case::on_n2();
    for index in 0..services {
        let name = format!("shop_{index}");
        let path = format!("/srv/shop/{index}/data");
        case.service(
            &name,
            &[&format!("./{index}/data:/d"), &format!("{name}:/v"), "./data:/all", "./conf:/c:ro"],
        );
        case.runs("n2", &format!("{name}:/v"));
        case.has("n2", &path, "rows");
        for data in [&name, &path, DATA] {
            case.claim(data, "n2", &name);
        }
    }
    case
}

#[test]
fn the_hint_about_read_only_mounts_is_one_short_line() {
    let notes = large(50).plan().unwrap().notes;
    assert_eq!(notes.iter().filter(|note| note.text.contains(":ro")).count(), 1);
    assert!(notes.iter().all(|note| note.text.len() < 200));
}

#[test]
fn ten_times_the_services_cost_at_most_twelve_times_as_much() {
    let [small, tenfold] = [100, 1000].map(|services| {
        let mut case = large(services);
        assert_eq!(case.plan().unwrap().mounts.len(), 4 * services);
        let rounds = if shoal_test_support::timing::is_on() { 7 } else { 1 };
        let times = (0..rounds).map(|_| {
            let began = std::time::Instant::now();
            plan(&case.stack, &case.survey, &mut case.local).unwrap();
            began.elapsed()
        });
        times.min().unwrap()
    });
    println!("100 services: {small:?}; 1,000 services: {tenfold:?}");
    shoal_test_support::timing::at_most(tenfold, small * 12, "planning the data of 1,000 services");
}

#[test]
fn any_trace_of_a_project_that_is_down_stops_a_laptop_s_first_deployment() {
    let traces: [fn(&mut EngineReport); 5] = [
        |node| node.volumes.push(EngineVolume { name: "old_cache".into(), ..Default::default() }),
        |node| node.projects = ["old".into()].into(),
        |node| node.images = ["old-db:latest".into()].into(),
        |node| node.images = ["postgres:latest".into()].into(),
        |node| node.docker = DockerState::Unreadable("denied".into()),
    ];
    for trace in traces {
        let mut case = Case::outside();
        case.stack.project = "old".into();
        case.service("shop_db", &["./data:/d"]).image = "docker.io/library/postgres".into();
        case.engines("n1").images = ["older-db:latest".into(), "postgres:9".into()].into();
        let plan = case.plan().unwrap();
        assert!(warns(&plan, "./data will start empty"));
        assert!(warns(&plan, "there with --leave-data shop_project-path.data"));
        trace(case.engines("n2"));
        case.advises("docker compose -p old create");
        assert!(case.refusal().contains("deploy --leave-data ./data"));
        case.stack.consents.leave_data.push("./data".into());
        assert!(!warns(&case.plan().unwrap(), "start empty"));
    }
}

#[test]
fn only_its_software_ties_a_mount_to_a_stack_with_other_names() {
    let mut case = Case::outside();
    case.has("n2", DATA, "rows");
    case.survey.earlier.push(PastMount {
        stack: "old".into(),
        is_running: false,
        started: Default::default(),
        age: 1,
        image: Some("postgres:16".into()),
        record: record("old_db"),
    });
    case.service("shop_store", &["shop_rows:/d"]).image = "minio".into();
    case.plan().unwrap();
    case.stack.services[0].image = "postgres:17".into();
    case.advises("shoal volume convert /srv/shop/data shop_rows");
}

#[test]
fn a_removed_stack_whose_directory_is_gone_starts_empty_only_on_request() {
    for mut case in [Case::on_n2(), Case::outside()] {
        case.service("shop_db", &["./data:/d"]);
        case.claim(DATA, "n2", "shop_db");
        case.survey.claims[0].is_in_use = false;
        case.survey.earlier.push(PastMount {
            stack: "shop".into(),
            is_running: false,
            started: Default::default(),
            age: 1,
            image: None,
            record: record("shop_db"),
        });
        case.advises("# move it back to /srv/shop/data on n2");
        case.stack.consents.leave_data.push(DATA.into());
        assert!(warns(&case.plan().unwrap(), "is gone"));
    }
}
