use super::*;
use serde_json::{from_value, json};
use shoal_model::{data::AnonymousOwner, engines::TakeoverMark};
use shoal_stackfile::{BindSource, DeclaredVolume, TypedService};

/// A laptop deploys the stack `shop`. Docker runs the project `app` on n1.
#[derive(Default)]
struct Case {
    request: Request,
    cluster: Cluster,
    findings: Findings,
}

impl Case {
    fn new() -> Case {
        let mut case = Case::default();
        case.request.directory = "/home/app".into();
        let stack = &mut case.request.stack;
        stack.name = "shop".into();
        stack.compose_name = "app".into();
        let spec = json!({ "TaskTemplate": { "ContainerSpec": { "Image": "postgres", "Mounts": [
            { "Type": "volume", "Source": "shop_rows", "Target": "/rows/" },
            { "Type": "bind", "Source": "/home/app/data", "Target": "/data" },
        ]}}});
        let service = TypedService { spec: from_value(spec).unwrap(), ..TypedService::default() };
        stack.services.insert("db".into(), service);
        let rows = DeclaredVolume { name: "shop_rows".into(), ..DeclaredVolume::default() };
        stack.volumes.insert("rows".into(), rows);
        let source = BindSource { is_relative: true, creates: true };
        stack.bind_sources.insert("/home/app/data".into(), source);
        let random = "a".repeat(64);
        let inspection = json!({ "Report": {
            "Docker": "Running",
            "Volumes": [
                { "Engine": "Docker", "Name": "app_rows" },
                { "Engine": "Docker", "Name": random },
            ],
            "Containers": [{
                "Engine": "Docker", "Id": "c1", "Name": "app-db-1", "Image": "postgres", "IsRunning": true,
                "Compose": { "Project": "app", "Service": "db", "Directory": "/srv/app", "Number": 1 },
                "Mounts": [
                    { "Target": "/rows", "Volume": "app_rows", "IsWritable": true },
                    { "Target": "/data", "Path": "/srv/app/data", "IsWritable": true },
                    { "Target": "/image", "Volume": random, "IsWritable": true },
                ],
            }],
        }});
        case.add_host("n1", Ok(from_value(inspection).unwrap()));
        case
    }

    fn add_host(&mut self, name: &str, inspection: Result<Inspection, String>) {
        let id = NodeId(name.into());
        self.findings.hosts.push(Host {
            id,
            name: name.into(),
            volumes: BTreeSet::new(),
            inspection,
        });
    }

    fn node(&mut self) -> &mut Inspection {
        self.findings.hosts[0].inspection.as_mut().unwrap()
    }

    fn takeover(&self) -> Takeover {
        match plan(&self.request, &self.cluster, &self.findings).unwrap() {
            Decision::TakeOver(takeover) => *takeover,
            Decision::Deploy(reason) => panic!("{reason}"),
        }
    }

    #[track_caller]
    fn stops_with(&self, text: &str) {
        let error = plan(&self.request, &self.cluster, &self.findings).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }

    /// The stack has started, and the containers were removed.
    fn begin(&mut self, is_finished: bool) -> Orders {
        let orders = self.takeover().orders;
        self.cluster.services.entry("shop_db".into()).or_default();
        self.findings.hosts[0].volumes.extend(orders.volumes.keys().cloned());
        let node = self.node();
        node.orders = Some(orders.clone());
        node.report.containers.clear();
        node.report.takeovers.push(TakeoverMark {
            project: "app".into(),
            stack: "shop".into(),
            is_finished,
        });
        orders
    }
}

#[test]
fn each_mount_gets_what_the_container_has_there() {
    let Takeover { orders, images, .. } = Case::new().takeover();
    assert_eq!(orders.volumes["shop_rows"].source, "app_rows");
    assert_eq!(orders.paths["/home/app/data"], "/srv/app/data");
    let anonymous = AnonymousOwner::new(&orders.owners["db"], None).volume(1, "/image");
    assert_eq!(orders.volumes[anonymous.as_str()].transfer, Transfer::Copy);
    let image = &images["postgres:latest"];
    assert_eq!(image.container.as_deref(), Some("c1"));
    image.check_volumes(&BTreeSet::from(["/image".into()])).unwrap();
    image.check_volumes(&BTreeSet::new()).unwrap_err();
}

#[test]
fn data_that_the_files_do_not_mount_stays_behind_only_by_a_flag() {
    let mut case = Case::new();
    let services = &mut case.request.stack.services;
    *services = BTreeMap::from([("renamed".into(), services["db"].clone())]);
    case.stops_with("add --leave-data aaaa");
    case.request.consents.leave_data.push("a".repeat(64));
    let orders = case.takeover().orders;
    assert_eq!(Vec::from_iter(orders.volumes.keys()), ["shop_rows"]);
    assert_eq!(orders.paths["/home/app/data"], "/srv/app/data");
}

#[test]
fn a_project_that_is_down_is_found_by_its_volumes_and_nothing_is_guessed() {
    let mut case = Case::new();
    case.node().report.containers.clear();
    case.stops_with("no container shows where /home/app/data is on n1");
    case.request.consents.leave_data.push("./data".into());
    assert_eq!(case.takeover().orders.volumes["shop_rows"].source, "app_rows");
    case.findings.only_built.insert("db".into());
    assert_eq!(case.takeover().images["postgres:latest"].built_as.as_deref(), Some("app-db"));
    case.node().report.volumes[1].name = "app_uploads".into();
    case.stops_with("add --leave-data app_uploads");
    let twin = case.node().clone();
    case.add_host("n2", Ok(twin));
    case.stops_with("several Compose projects");
    case.add_host("n3", Err("it is down".into()));
    case.stops_with("cannot tell whether n3");
}

#[test]
fn a_takeover_replaces_no_data_of_the_stack() {
    let mut case = Case::new();
    case.findings.hosts[0].volumes.insert("shop_rows".into());
    case.stops_with("shop_rows already exists");
    case.cluster.services.entry("shop_db".into()).or_default();
    case.stops_with("already runs");
}

#[test]
fn a_writer_that_cannot_be_stopped_prevents_the_takeover() {
    let mut case = Case::new();
    let report = &mut case.node().report;
    report.containers.push(Container { compose: None, ..report.containers[0].clone() });
    case.stops_with("not part of the project");
    case.node().report.docker = DockerState::Stopped;
    case.stops_with("start Docker on n1");
}

#[test]
fn an_interrupted_takeover_goes_on_unless_the_project_has_written_since() {
    let mut case = Case::new();
    let orders = case.begin(false);
    assert_eq!(case.takeover().orders, orders);
    let report = case.node().report.clone();
    case.cluster.survey.nodes.entry(NodeId::default()).or_default().engines = Some(report);
    check_unfinished(&case.request, &case.cluster).unwrap_err();
    case.node().diverged.insert("app_rows".into());
    case.stops_with("has written app_rows");
}

#[test]
fn stale_volumes_are_not_adopted_a_second_time() {
    let mut case = Case::new();
    case.begin(true);
    case.cluster.services.clear();
    assert!(matches!(plan(&case.request, &case.cluster, &case.findings), Ok(Decision::Deploy(_))));
    case.request.stack.name = "other".into();
    case.stops_with("the stack shop has taken over");
}
