//! What clients do with images besides pulling them, partly through the real `docker`.
use crate::fixture::{Fixture, filter};
use serde_json::{Value, json};
use shoal_api::memory::MemorySwarm;
use shoal_containers::{ContainerSpec, new_id};
use shoal_images::testimage::docker_archive;

fn daemon() -> Fixture {
    Fixture::new(MemorySwarm::new())
}

/// Runs `docker` and returns its output.
fn docker(f: &Fixture, args: &[&str], input: &[u8]) -> Vec<u8> {
    let output = f.server.docker_with(args, input).unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "docker {args:?}: {error}");
    output.stdout
}

/// A layer with one file.
fn layer(name: &str, size: usize) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(size as u64);
    let mut tar = tar::Builder::new(Vec::new());
    tar.append_data(&mut header, name, vec![7; size].as_slice()).unwrap();
    tar.into_inner().unwrap()
}

fn load(f: &Fixture, tag: &str, layers: &[Vec<u8>]) -> String {
    let archive = docker_archive(tag, json!({ "Cmd": ["run"] }), layers).unwrap();
    f.server.ctx.images.load(archive.as_slice()).unwrap().swap_remove(0).id
}

#[test]
fn a_saved_image_is_loaded_with_the_same_id() {
    let f = daemon();
    let id = load(&f, "app:1", &[layer("a", 1_000_000), layer("b", 10)]);
    docker(&f, &["tag", "app:1", "other:1"], b"");
    let archive = docker(&f, &["save", "app", "other:1"], b"");
    docker(&f, &["rmi", "app:1", "other:1"], b"");
    assert_eq!(f.get(&format!("/images/{id}/json")).status, 404);
    docker(&f, &["load"], &archive);
    for name in ["app:1", "other:1"] {
        assert_eq!(f.get(&format!("/images/{name}/json")).json()["Id"], id.as_str());
    }
    for path in ["/images/none/get", "/images/get?names=app:1&names=none"] {
        let answer = f.get(path);
        assert_eq!(answer.status, 404, "{}", answer.text);
        assert_eq!(answer.message(), "No such image: none:latest");
    }
    let blank = f.delete("/images/%20");
    assert_eq!(
        (blank.status, blank.message().as_str()),
        (axum::http::StatusCode::BAD_REQUEST, "image name cannot be blank")
    );
}

#[test]
fn a_container_becomes_an_image_with_its_configuration_and_the_changes() {
    let f = daemon();
    let import = [
        "import",
        "-m",
        "why",
        "--change",
        r#"CMD ["run", "it"]"#,
        "--change",
        "ENV A=1 B=1",
        "-",
        "base:1",
    ];
    let id = String::from_utf8(docker(&f, &import, &layer("a", 10))).unwrap();
    let base = f.get("/images/base:1/json").json();
    assert_eq!((&base["Id"], &base["Comment"]), (&json!(id.trim()), &json!("why")));
    assert_eq!(base["Config"]["Cmd"], json!(["run", "it"]));

    let spec = ContainerSpec {
        id: new_id(),
        name: "web".to_owned(),
        image: "base:1".to_owned(),
        env: vec!["B=2".to_owned()],
        ..ContainerSpec::default()
    };
    f.server.handle.block_on(f.server.ctx.runtime.create(spec)).unwrap();
    let commit = ["commit", "-a", "me", "-m", "changed", "--change", "USER 7", "web", "new:1"];
    let id = String::from_utf8(docker(&f, &commit, b"")).unwrap();
    let new = f.get("/images/new:1/json").json();
    assert_eq!(new["Id"], id.trim());
    assert_eq!((&new["Author"], &new["Comment"]), (&json!("me"), &json!("changed")));
    let config = &new["Config"];
    assert_eq!((&config["Cmd"], &config["User"]), (&json!(["run", "it"]), &json!("7")));
    assert_eq!(config["Env"], json!(["B=2", "A=1"]));
    assert_eq!(new["RootFS"], base["RootFS"], "the container has written nothing");
    assert_eq!(new["Parent"], base["Id"]);
    let listed = f.get("/images/json").json();
    let listed = listed.as_array().unwrap().iter().find(|image| image["Id"] == new["Id"]);
    assert_eq!(listed.unwrap()["ParentId"], base["Id"]);
    let history = f.get("/images/new:1/history").json();
    assert_eq!((&history[0]["CreatedBy"], &history[0]["Size"]), (&json!("run it"), &json!(0)));

    let refused = f.post("/commit?container=web&changes=RUN%20make", Value::Null);
    assert_eq!(refused.status, 400);
    assert_eq!(refused.message(), "RUN is not a valid change command");
    assert_eq!(f.post("/commit?container=none", Value::Null).status, 404);
}

#[test]
fn an_image_of_a_container_lacks_what_the_container_lacks() {
    let f = daemon();
    load(&f, "base:1", &[layer("a", 10)]);
    let spec = ContainerSpec {
        id: new_id(),
        name: "web".to_owned(),
        image: "base:1".to_owned(),
        // The daemon stores a missing entry point like this.
        entrypoint: Some(Vec::new()),
        command: Some(vec!["run".to_owned()]),
        ..ContainerSpec::default()
    };
    f.server.handle.block_on(f.server.ctx.runtime.create(spec)).unwrap();
    let committed = f.post("/commit?container=web&repo=new", Value::Null);
    assert_eq!(committed.status, 201, "{}", committed.text);
    let image = f.get("/images/new/json").json();
    let config = &image["Config"];
    assert_eq!(config["Cmd"], json!(["run"]));
    assert_eq!((&config["Entrypoint"], &config["Env"]), (&Value::Null, &Value::Null));
}

#[test]
fn a_refused_archive_has_its_reason_in_the_answer_s_last_line() {
    let f = daemon();
    let refused = f.post("/images/load", json!("no archive"));
    assert_eq!(refused.status, 200);
    let message = refused.json()["errorDetail"]["message"].to_string();
    assert!(message.contains("invalid image archive"), "{message}");
}

#[test]
fn shared_layers_count_once_and_a_prune_frees_only_what_no_other_image_has() {
    let f = daemon();
    let one = load(&f, "one:1", &[layer("base", 1_000), layer("one", 10)]);
    load(&f, "two:1", &[layer("base", 1_000), layer("two", 20)]);
    let usage = f.get("/system/df?type=image&type=volume").json();
    assert_eq!((&usage["LayersSize"], &usage["Containers"]), (&json!(1_030), &Value::Null));
    let images = usage["Images"].as_array().unwrap();
    let image = images.iter().find(|image| image["Id"] == one.as_str()).unwrap();
    assert_eq!((&image["Size"], &image["SharedSize"]), (&json!(1_010), &json!(1_000)));
    assert_eq!((&image["Containers"], &usage["Volumes"]), (&json!(0), &json!([])));
    assert_eq!(f.get("/images/json?shared-size=1").json()[0]["SharedSize"], 1_000);
    assert_eq!(f.get("/system/df?type=disk").message(), "unknown object type: disk");

    // By default only images without a name are removed.
    let pruned = f.post("/images/prune", Value::Null).json();
    assert_eq!(pruned, json!({ "ImagesDeleted": null, "SpaceReclaimed": 0 }));
    load(&f, "one:1", &[layer("base", 1_000), layer("new", 30)]);
    let pruned = f.post("/images/prune", Value::Null).json();
    assert_eq!(pruned, json!({ "ImagesDeleted": [{ "Deleted": one }], "SpaceReclaimed": 10 }));
    let all = filter(json!({ "dangling": ["false"] }));
    let pruned = f.post(&format!("/images/prune?filters={all}"), Value::Null).json();
    assert_eq!(pruned["SpaceReclaimed"], 1_050);
    assert_eq!(f.get("/images/json").json(), json!([]));
    let pruned = f.post("/build/prune", Value::Null).json();
    assert_eq!(pruned, json!({ "CachesDeleted": null, "SpaceReclaimed": 0 }));
}

#[test]
fn a_failed_push_is_the_last_line_of_its_progress() {
    let f = daemon();
    let answer = f.post("/images/127.0.0.1:1/team/web/push?tag=1", Value::Null);
    assert_eq!(answer.status, 200);
    let lines: Vec<Value> =
        answer.text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let begin = "The push refers to repository [127.0.0.1:1/team/web]";
    let end = "An image does not exist locally with the tag: 127.0.0.1:1/team/web";
    assert_eq!((&lines[0]["status"], &lines[1]["error"]), (&json!(begin), &json!(end)));
    assert_eq!(lines[1]["errorDetail"]["message"], end);
}

#[test]
fn a_search_has_limits() {
    let f = daemon();
    assert_eq!(f.get("/images/search?term=web&limit=101").status, 400);
    let automated = filter(json!({ "is-automated": ["true"] }));
    assert_eq!(f.get(&format!("/images/search?term=web&filters={automated}")).json(), json!([]));
}

#[test]
fn lists_of_images_have_the_form_of_the_client_s_version() {
    let f = daemon();
    let unnamed = load(&f, "app:1", &[layer("a", 10)]);
    load(&f, "app:1", &[layer("b", 20)]);
    let listed = |version: &str| {
        let all = f.get(&format!("{version}/images/json")).json();
        let mut all = all.as_array().unwrap().iter();
        all.find(|image| image["Id"] == unnamed.as_str()).unwrap().clone()
    };
    assert_eq!(listed("/v1.42")["RepoTags"], json!(["<none>:<none>"]));
    let image = listed("/v1.43");
    assert_eq!((&image["RepoTags"], &image["VirtualSize"]), (&json!([]), &image["Size"]));
    assert_eq!(listed("/v1.44").get("VirtualSize"), None);
    let named = |version: &str, name: &str| {
        let path = format!("{version}/images/json?filter={name}");
        f.get(&path).json().as_array().unwrap().len()
    };
    assert_eq!((named("/v1.24", "app"), named("/v1.24", "other"), named("", "other")), (1, 0, 2));
}

#[test]
fn a_list_of_images_counts_their_containers() {
    let f = daemon();
    load(&f, "app:1", &[layer("a", 10)]);
    let spec = ContainerSpec {
        id: new_id(),
        name: "web".to_owned(),
        image: "app:1".to_owned(),
        ..ContainerSpec::default()
    };
    f.server.handle.block_on(f.server.ctx.runtime.create(spec)).unwrap();
    let count = |version: &str| {
        let listed = f.get(&format!("{version}/images/json")).json();
        listed[0]["Containers"].clone()
    };
    assert_eq!((count("/v1.50"), count("/v1.51")), (json!(-1), json!(1)));
}
