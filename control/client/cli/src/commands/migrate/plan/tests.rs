use super::volumes::ANONYMOUS;
use super::*;
use crate::commands::migrate::service::MOVED_FROM;
use serde_json::json;

mod data;

/// A manager `node1` with services that use all kinds of objects, and a worker `node2`.
fn docker() -> Side {
    let node = |id: &str, hostname: &str, labels: Value| {
        json!({
            "ID": id,
            "Description": { "Hostname": hostname },
            "Spec": { "Availability": "active", "Labels": labels },
        })
    };
    let service = |id: &str, name: &str, container: Value, ports: Value| {
        json!({
            "ID": id,
            "Spec": {
                "Name": name,
                "Labels": { STACK: "shop" },
                "TaskTemplate": { "ContainerSpec": container, "Networks": [{ "Target": "net" }] },
                "Mode": { "Replicated": { "Replicas": 2 } },
                "EndpointSpec": { "Ports": ports },
            },
        })
    };
    let web = json!({
        "Image": "web:1@sha256:ab",
        "Secrets": [{ "SecretID": "key", "SecretName": "key", "File": { "Name": "tls.key" } }],
        "Configs": [{ "ConfigID": "conf", "ConfigName": "conf" }],
    });
    let db = json!({
        "Image": "db",
        "Mounts": [{ "Type": "volume", "Source": "data", "Target": "/data" }],
    });
    let task = json!({
        "ServiceID": "s1",
        "NodeID": "n1",
        "Spec": { "ContainerSpec": web },
        "Status": { "ContainerStatus": { "ContainerID": "c1" } },
    });
    let port = json!([{ "PublishedPort": 8080, "TargetPort": 80, "PublishMode": "ingress" }]);
    Side {
        id: "docker".into(),
        hostname: "node1".into(),
        node_id: "n1".into(),
        manager: true,
        volumes: vec![
            json!({ "Name": "data", "Driver": "local", "Mountpoint": "/d/data/_data" }),
            json!({ "Name": "x", "Driver": "local", "Labels": { ANONYMOUS: "" } }),
        ],
        images: ["db:latest".to_owned()].into(),
        nodes: vec![node("n1", "node1", json!({ "disk": "ssd" })), node("n2", "node2", json!({}))],
        networks: vec![
            json!({
                "Id": "net",
                "Name": "shop_default",
                "Driver": "overlay",
                "Options": { "com.docker.network.driver.overlay.vxlanid_list": "4097" },
                "IPAM": { "Config": [{ "Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1" }] },
            }),
            json!({ "Id": "in", "Name": "ingress", "Driver": "overlay", "Ingress": true }),
        ],
        configs: vec![json!({ "ID": "conf", "Spec": { "Name": "conf", "Data": "YQ==" } })],
        secrets: vec![json!({ "ID": "key", "Spec": { "Name": "key" } })],
        services: vec![service("s1", "web", web, port), service("s2", "db", db, json!([]))],
        tasks: vec![task, json!({ "ServiceID": "s2", "NodeID": "n1", "Slot": 1 })],
        ..Side::default()
    }
}

/// The same nodes here, without any objects.
fn shoal() -> Side {
    let docker = docker();
    let nodes = ["node1", "node2"].map(|hostname| {
        json!({
            "ID": format!("here-{hostname}"),
            "Description": { "Hostname": hostname },
            "Spec": { "Availability": "active", "Labels": {} },
        })
    });
    let networks = vec![json!({
        "Name": "ingress",
        "IPAM": { "Config": [{ "Subnet": "10.0.0.0/24" }] },
    })];
    let node_volumes = [("node2".to_owned(), Ok(Vec::new()))].into();
    Side {
        id: "shoal".into(),
        nodes: nodes.into(),
        networks,
        node_volumes,
        hostname: docker.hostname,
        manager: true,
        ..Side::default()
    }
}

fn texts(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(ToString::to_string).collect()
}

#[test]
fn a_whole_swarm_is_moved_in_the_order_of_its_references() {
    let plan = plan(&[docker()], &shoal(), &Options::default());
    assert_eq!(
        texts(&plan),
        [
            "create volume data on this node, with the files in /d/data/_data",
            "label node node1 with disk=ssd",
            "create network shop_default",
            "create config conf",
            "create secret key, with the content of /run/secrets/tls.key in container c1",
            "copy image db:latest",
            "stop service db in Docker; start it here, on node1 (both would write to volume data). \
             It is not available in between",
            "start service web here; when its tasks run, take over port 8080; stop it in Docker",
        ]
    );
    assert_eq!((plan.left, plan.notes.len()), (Vec::new(), 1));
    assert!(plan.notes[0].contains("`docker volume prune -a`"), "{:?}", plan.notes);
    let Step::Network(network) = &plan.steps[2] else { panic!("{:?}", plan.steps[2]) };
    assert_eq!(network["IPAM"], json!({ "Config": [{ "Subnet": "10.0.1.0/24" }] }));
    assert_eq!(network["Options"], json!({}), "Docker's own numbers are left out");
}

#[test]
fn only_what_the_named_services_use_is_moved() {
    let options = |name: &str| Options { names: vec![name.to_owned()], ..Options::default() };
    let of = |name| texts(&plan(&[docker()], &shoal(), &options(name)));
    assert!(of("db").iter().all(|step| !step.contains("secret") && !step.contains("web")));
    assert_eq!(of("shop").len(), 8, "the whole stack");
    let none = plan(&[docker()], &shoal(), &options("shp"));
    assert_eq!(none.left, ["shp: Docker has no service or stack of this name"]);
}

#[test]
fn what_is_here_is_not_created_again() {
    let docker = docker();
    let mut here = shoal();
    let moved =
        |id: &str, name: &str| json!({ "Spec": { "Name": name, "Labels": { MOVED_FROM: id } } });
    here.volumes = docker.volumes.clone();
    here.networks = docker.networks.clone();
    here.configs = docker.configs.clone();
    here.secrets = docker.secrets.clone();
    here.nodes = docker.nodes.clone();
    here.services = vec![moved("s1", "web"), moved("other", "db")];
    let plan = plan(&[docker], &here, &Options::default());
    assert_eq!(texts(&plan), ["stop service web in Docker"]);
    assert!(plan.left[0].starts_with("service db: there is another one"), "{:?}", plan.left);
}

#[test]
fn what_cannot_be_moved_is_named_with_the_reason() {
    let left = |change: &dyn Fn(&mut Side), options: &Options| {
        let mut docker = docker();
        change(&mut docker);
        plan(&[docker], &shoal(), options).left.join("\n")
    };
    let job = |docker: &mut Side| {
        docker.services[1]["Spec"]["Mode"] = json!({ "ReplicatedJob": {} });
    };
    let no_container = |docker: &mut Side| drop(docker.tasks.remove(0));
    let elsewhere = |docker: &mut Side| {
        docker.tasks.push(json!({ "ServiceID": "s2", "NodeID": "n2" }));
    };
    let default = Options::default();
    for (change, expected) in [
        (&job as &dyn Fn(&mut Side), "service db: it is a job"),
        (&no_container, "specify its content with --secret key=FILE"),
        (&no_container, "service web: the content of its secret key is not known"),
        (&elsewhere, "service db: its volume data is on node2"),
    ] {
        let left = left(change, &default);
        assert!(left.contains(expected), "{expected}: {left}");
    }
    let file = Options { secrets: [("key".into(), "/key".into())].into(), ..Options::default() };
    assert_eq!(left(&no_container, &file), "");
    let both = Options { keep_running: true, ..Options::default() };
    assert!(left(&|_| (), &both).contains("would write to the same files (volume data)"));
}

#[test]
fn a_subnet_that_is_in_use_here_is_not_taken_over() {
    let mut here = shoal();
    here.networks[0]["IPAM"]["Config"][0]["Subnet"] = "10.0.0.0/16".into();
    let plan = plan(&[docker()], &here, &Options::default());
    let network = plan.steps.iter().find_map(|step| match step {
        Step::Network(network) => Some(network),
        _ => None,
    });
    assert_eq!(network.unwrap().get("IPAM"), None);
    assert!(plan.notes[0].contains("gets another subnet"), "{:?}", plan.notes);
}

#[test]
fn a_worker_s_volumes_are_moved_without_managers() {
    let daemons = [Side { manager: false, ..docker() }];
    let here = Side { manager: false, ..shoal() };
    let plan = plan(&daemons, &here, &Options::default());
    assert_eq!(plan.steps.len(), 1);
    assert!(plan.notes[0].contains("on a manager"), "{:?}", plan.notes);
}
