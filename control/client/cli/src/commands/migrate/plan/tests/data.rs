//! A service is moved only to its own data.
use super::*;
use crate::commands::migrate::service::{stopped, stopped_at};

/// The swarm with `db` alone, whose volume has this name, and whose slots are on these nodes.
fn database(volume: &str, nodes: &[&str]) -> Side {
    let mut docker = docker();
    docker.services.remove(0);
    docker.secrets.clear();
    let spec = &mut docker.services[0]["Spec"];
    spec["Mode"]["Replicated"]["Replicas"] = nodes.len().max(1).into();
    spec["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["Source"] = volume.into();
    let task = |(slot, node)| json!({ "ServiceID": "s2", "NodeID": node, "Slot": slot });
    docker.tasks = (1..).zip(nodes).map(task).collect();
    docker
}

fn dockers(name: &str) -> Value {
    json!({ "Name": name, "Driver": "local", "Mountpoint": format!("/d/volumes/{name}/_data") })
}

/// A volume here that a move has made.
fn bound(name: &str) -> Value {
    json!({ "Name": name, "Driver": "local", "Options": { "device": dockers(name)["Mountpoint"] } })
}

fn with_on_node2(volumes: Vec<Value>) -> Side {
    Side { node_volumes: [("node2".to_owned(), Ok(volumes))].into(), ..shoal() }
}

/// How `db` is moved, or why it is not.
fn outcome(docker: Side, here: &Side) -> Result<Move, String> {
    let mut plan = plan(&[docker], here, &Options::default());
    match plan.steps.pop() {
        Some(Step::Service(moved)) => Ok(*moved),
        _ => Err(plan.left.join("\n")),
    }
}

#[track_caller]
fn assert_refused(docker: Side, here: &Side, words: &str) {
    let refusal = outcome(docker, here).unwrap_err();
    assert!(refusal.contains(words), "{refusal}");
}

#[test]
fn a_service_that_runs_again_in_docker_is_stopped_again() {
    let mut docker = database("data", &["n1"]);
    let spec = &mut docker.services[0]["Spec"];
    *spec = stopped(spec);
    spec["Mode"]["Replicated"]["Replicas"] = 1.into();
    assert!(outcome(docker.clone(), &shoal()).unwrap().stops);

    let mut here = shoal();
    let mode = json!({ "Replicated": { "Replicas": 0 } });
    let labels = json!({ MOVED_FROM: "s2" });
    here.services = vec![json!({ "Spec": { "Name": "db", "Labels": labels, "Mode": mode } })];
    let again = outcome(docker, &here).unwrap();
    assert_eq!((again.stops, again.present), (true, Some(Stage::Unconfirmed)), "it starts, too");
}

#[test]
fn a_volume_of_a_trial_is_not_taken_for_dockers() {
    let trial = json!({ "Name": "data", "Driver": "local" });
    let here = Side { volumes: vec![trial.clone()], ..shoal() };
    assert_refused(database("data", &["n1"]), &here, "volume data on node1 has other files");
    let notes = plan(&[database("data", &["n1"])], &here, &Options::default()).notes;
    assert!(notes[0].contains("`shoal volume rm data`"), "{notes:?}");
    let there = with_on_node2(vec![trial]);
    assert_refused(database("data", &["n2"]), &there, "volume data on node2 has other files");

    let mut on_server = database("data", &["n1"]);
    let mount = &mut on_server.services[0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"][0];
    mount["VolumeOptions"]["DriverConfig"]["Options"] = json!({ "type": "nfs", "device": ":/x" });
    assert_eq!(outcome(on_server.clone(), &shoal()).unwrap().data, Data::default());
    assert_refused(on_server, &there, "volume data on node2 has other files");
}

#[test]
fn a_service_needs_the_steps_for_what_it_uses() {
    let plan = plan(&[docker()], &shoal(), &Options::default());
    let needed = |index: usize| {
        let Step::Service(moved) = &plan.steps[index] else { panic!("{:?}", plan.steps) };
        (0..index).filter(|earlier| moved.needs(&plan.steps[*earlier])).collect::<Vec<_>>()
    };
    assert_eq!(needed(6), [0, 2, 5], "volume, network and image");
    assert_eq!(needed(7), [2, 3, 4], "network, config and secret");
}

#[test]
fn this_hosts_volumes_are_checked_when_only_another_docker_is_asked() {
    let other = Side { hostname: "node2".into(), ..database("data", &["n1"]) };
    assert_refused(other.clone(), &shoal(), "its volume data is on node1");
    assert!(outcome(other, &Side { volumes: vec![bound("data")], ..shoal() }).is_ok());
}

#[test]
fn the_first_task_starts_where_dockers_ran_though_other_nodes_have_the_name() {
    let here = with_on_node2(vec![bound("data")]);
    for (node, host) in [("n1", "node1"), ("n2", "node2")] {
        let moved = outcome(database("data", &[node]), &here).unwrap();
        assert_eq!(moved.data.constraints, [format!("node.hostname=={host}")]);
    }
    let mut drained = here;
    drained.nodes[1]["Spec"]["Availability"] = "drain".into();
    assert_refused(database("data", &["n2"]), &drained, "not a ready and active node");
}

#[test]
fn without_a_running_task_the_node_is_found_or_the_service_stays() {
    let here = with_on_node2(vec![bound("data")]);
    let constraints = |docker| outcome(docker, &here).unwrap().data.constraints;
    let idle = || database("data", &[]);
    assert_refused(idle(), &here, "no task shows which node");

    let ended = |node, at| json!({ "ServiceID": "s2", "Slot": 1, "NodeID": node, "CreatedAt": at });
    let history = vec![ended("n2", "2025-01-01T00:00:00.5Z"), ended("n1", "2025-01-01T00:00:00Z")];
    assert_eq!(constraints(Side { history, ..idle() }), ["node.hostname==node2"]);

    let mut interrupted = idle();
    let service = &mut interrupted.services[0];
    service["Spec"] = stopped_at(service, &[(1, "node2".to_owned())].into());
    assert_eq!(constraints(interrupted), ["node.hostname==node2"]);

    let mut named = idle();
    named.services[0]["Spec"]["TaskTemplate"]["Placement"] =
        json!({ "Constraints": ["node.hostname == node2"] });
    assert_eq!(constraints(named), ["node.hostname==node2"]);
}

#[test]
fn each_slot_finds_its_own_volume_and_no_other_copy() {
    let volumes = vec![dockers("data-1"), dockers("data-2")];
    let docker = Side { volumes, ..database("data-{{.Task.Slot}}", &["n1", "n2"]) };
    assert_refused(docker.clone(), &shoal(), "its volume data-2 is on node2");
    let both = with_on_node2(vec![bound("data-1"), bound("data-2")]);
    assert_refused(docker.clone(), &both, "node2 has an outdated copy of its volume data-1");

    let here = with_on_node2(vec![bound("data-2")]);
    let steps = texts(&plan(std::slice::from_ref(&docker), &here, &Options::default())).join("\n");
    assert!(steps.contains("create volume data-1") && !steps.contains("create volume data-2"));
    assert!(steps.contains("start it here, on node1, node2"), "{steps}");

    let mut gap = docker;
    gap.tasks[1]["Slot"] = 3.into();
    assert_refused(gap, &with_on_node2(vec![bound("data-3")]), "has run in slot 2");
    assert_refused(database("data-{{.Node.ID}}", &["n1"]), &here, "contains an ID");
}

#[test]
fn the_plan_names_the_anonymous_volumes_that_are_lost() {
    let mut docker = database("", &["n1"]);
    docker.containers = vec![json!({
        "Labels": { "com.docker.swarm.service.id": "s2" },
        "Mounts": [{ "Name": "a".repeat(64), "Destination": "/of-image" }],
    })];
    let notes = plan(&[docker], &shoal(), &Options::default()).notes;
    assert!(notes[0].contains("db has anonymous volumes (/data, /of-image)"), "{notes:?}");
}
