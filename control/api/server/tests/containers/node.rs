//! Images and containers through the real `docker`, and as clients write their requests: load,
//! images, run, ps, logs, exec, cp, diff, export, top, stats, inspect, stop, rm and the like.
use crate::fixture::{Answer, Fixture, filter};
use serde_json::{Value, json};
use shoal_api::{memory::MemorySwarm, router, testserver::TestServer};
use shoal_containers::{ContainerSpec, LogConfig, new_id};
use shoal_images::testimage::busybox_archive;
use shoal_test_support::{PATIENCE, wait_for};
use std::{
    collections::BTreeMap,
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::Path,
};

const BUSYBOX: &str = "/bin/busybox";
const NAME: &str = "web.1.task";

pub(crate) fn docker_works_on_images_and_containers() {
    let server = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    assert!(Path::new(BUSYBOX).exists(), "{BUSYBOX} is missing: apt-get install busybox-static");
    images(&server);
    start(&server);
    containers(&server);
    execs(&server);
    files(&server);
    usage(&server);
    run(&server);
    let api = Fixture { routes: router(server.ctx.clone()), server };
    reported(&api);
    terminal_sizes(&api);
    recreated(&api);
    life(&api);
    waits(&api);
    streams(&api);
    bare_sessions(&api);
    frames(&api);
    the_end(&api.server);
}

fn docker(s: &TestServer, args: &[&str], input: &[u8]) -> (i32, String, String) {
    let out = s.docker_with(args, input).unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (out.status.code().unwrap_or(-1), text(&out.stdout), text(&out.stderr))
}

fn ok(s: &TestServer, args: &[&str]) -> String {
    let (code, out, err) = docker(s, args, b"");
    assert_eq!(code, 0, "docker {args:?}\n{out}{err}");
    out
}

fn images(s: &TestServer) {
    let cmd = ["sh", "-c", "echo hello; echo oops >&2; exec sleep 1000"];
    let archive = busybox_archive(Path::new(BUSYBOX), "busy:1", &cmd, &[]).unwrap();
    let (code, out, err) = docker(s, &["load"], &archive);
    assert_eq!((code, out.as_str()), (0, "Loaded image: busy:1\n"), "{err}");
    let list = ok(s, &["images"]);
    assert!(list.contains("busy         1         "), "{list}");
    assert_eq!(ok(s, &["images", "-q", "other"]), "");
    assert_eq!(
        ok(s, &["image", "inspect", "-f", "{{.Os}} {{index .Config.Cmd 0}}", "busy:1"]),
        "linux sh\n"
    );
    ok(s, &["tag", "busy:1", "me/busy:2"]);
    assert!(ok(s, &["rmi", "me/busy:2"]).contains("Untagged: me/busy:2"));
    let (code, _, err) = docker(s, &["load"], &archive[..archive.len() / 2]);
    assert_eq!(code, 1);
    assert!(err.contains("invalid image archive"), "{err}");
    assert!(docker(s, &["image", "inspect", "none"], b"").2.contains("No such image: none"));
}

fn start(s: &TestServer) {
    let log = [("labels", "com.docker.swarm.service.name"), ("tag", "a b")];
    let log = log.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let spec = ContainerSpec {
        id: new_id(),
        name: NAME.to_owned(),
        image: "busy:1".to_owned(),
        labels: BTreeMap::from([("com.docker.swarm.service.name".to_owned(), "web".to_owned())]),
        log: LogConfig::parse("json-file", log.into()).unwrap(),
        ..ContainerSpec::default()
    };
    s.handle.block_on(async {
        s.ctx.runtime.create(spec).await.unwrap();
        s.ctx.runtime.start(NAME).await.unwrap();
    });
}

fn containers(s: &TestServer) {
    let ps = ok(s, &["ps", "--no-trunc"]);
    assert!(ps.contains(NAME) && ps.contains("busy:1") && ps.contains("Up "), "{ps}");
    assert_eq!(
        ok(s, &["ps", "-q", "-f", "label=com.docker.swarm.service.name=web"]).lines().count(),
        1
    );
    assert_eq!(ok(s, &["ps", "-q", "-f", "name=other"]), "");
    assert_eq!(
        ok(s, &["inspect", "-f", "{{.State.Status}} {{.Name}}", NAME]),
        format!("running /{NAME}\n")
    );
    let (code, out, err) = wait_for("both lines of the log", || {
        let (code, out, err) = docker(s, &["logs", NAME], b"");
        (!out.is_empty() && !err.is_empty()).then_some((code, out, err))
    });
    assert_eq!((code, out.as_str(), err.as_str()), (0, "hello\n", "oops\n"));
    assert!(ok(s, &["logs", "-t", "--tail", "2", NAME]).contains("Z hello"));
    assert!(ok(s, &["logs", "--tail", "everything", NAME]).contains("hello"));
    let details = ok(s, &["logs", "--details", NAME]);
    assert_eq!(details, "com.docker.swarm.service.name=web,tag=a+b hello\n");
    assert!(ok(s, &["info"]).contains("Running: 1"));
}

fn execs(s: &TestServer) {
    assert_eq!(ok(s, &["exec", NAME, "echo", "hi"]), "hi\n");
    let (code, out, err) =
        docker(s, &["exec", NAME, "sh", "-c", "echo a; echo b >&2; exit 3"], b"");
    assert_eq!((code, out.as_str(), err.as_str()), (3, "a\n", "b\n"));
    // Half-close: cat ends because its input ends.
    let input = "line\n".repeat(100_000);
    let (code, out, err) = docker(s, &["exec", "-i", NAME, "cat"], input.as_bytes());
    assert_eq!(code, 0, "{err}");
    assert!(out == input, "got {} of {} bytes back", out.len(), input.len());
    let who =
        ["exec", "-u", "app", "-w", "/tmp", "-e", "A=b", NAME, "sh", "-c", "id -u; pwd; echo $A"];
    assert_eq!(ok(s, &who), "1000\n/tmp\nb\n");
    assert_eq!(ok(s, &["exec", "-t", NAME, "tty"]), "/dev/pts/0\r\n");
    ok(s, &["run", "-dt", "--name", "terminal", "busy:1", "sleep", "1000"]);
    assert_eq!(ok(s, &["exec", "terminal", "sh", "-c", "echo $TERM"]), "\n");
    ok(s, &["rm", "-f", "terminal"]);
    let mount = "/tmp:/host:ro,z";
    ok(s, &["create", "--name", "placed", "-w", "/srv/new", "-v", mount, "busy:1", "true"]);
    let mode = ok(s, &["inspect", "-f", "{{(index .Mounts 0).Mode}}", "placed"]);
    assert_eq!(mode, "ro,z\n");
    ok(s, &["cp", "placed:/srv/new", "-"]);
    ok(s, &["rm", "placed"]);
    let (code, out, err) = docker(s, &["exec", NAME, "nonsense"], b"");
    assert_eq!(code, 127, "{out}{err}");
    assert!(format!("{out}{err}").contains("nonsense"), "{out}{err}");
    ok(s, &["exec", "-d", NAME, "touch", "/tmp/detached"]);
    ok(s, &["exec", NAME, "sh", "-c", "until test -e /tmp/detached; do sleep 0.05; done"]);
    for (user, words) in [
        ("ghost", "unable to find user ghost: no matching entries in passwd file"),
        ("0:ghosts", "unable to find group ghosts: no matching entries in group file"),
    ] {
        let (code, out, err) = docker(s, &["exec", "-u", user, NAME, "true"], b"");
        assert_eq!((code, out.as_str()), (1, ""), "it is not created: {err}");
        assert!(err.contains(&format!("Error response from daemon: {words}")), "{err}");
    }
    let (code, _, err) = docker(s, &["exec", "missing", "true"], b"");
    assert_eq!(code, 1);
    assert!(err.contains("No such container: missing"), "{err}");
}

fn files(s: &TestServer) {
    let path = |path: &str| format!("{NAME}:{path}");
    let tar = ok(s, &["cp", &path("/etc/passwd"), "-"]);
    let (code, _, err) = docker(s, &["cp", "-", &path("/tmp")], tar.as_bytes());
    assert_eq!(code, 0, "{err}");
    assert!(ok(s, &["exec", NAME, "cat", "/tmp/passwd"]).contains("app:x:1000"));
    let local = s.images().with_file_name("copied");
    let local = local.to_str().unwrap();
    ok(s, &["cp", &path("/etc"), local]);
    ok(s, &["cp", local, &path("/home/new")]);
    assert!(ok(s, &["exec", NAME, "ls", "/home/new"]).contains("passwd\n"));
    let refused = docker(s, &["cp", &path("/none"), "-"], b"").2;
    let text = format!("Could not find the file /none in container {NAME}");
    assert!(refused.contains(&text), "{refused}");
    let diff = ok(s, &["diff", NAME]);
    assert!(diff.contains("C /home\nA /home/new\n") && !diff.contains("/etc"), "{diff}");
    assert!(ok(s, &["export", NAME]).contains("home/new/passwd"));
}

fn usage(s: &TestServer) {
    assert!(ok(s, &["top", NAME]).contains("sleep 1000"));
    let format = "{{.Name}} {{.PIDs}} {{.MemUsage}}";
    let stats = ok(s, &["stats", "--no-stream", "--format", format, NAME]);
    assert!(stats.starts_with(&format!("{NAME} 1 ")) && !stats.contains(" 0B / 0B"), "{stats}");
}

/// The commands before have events, too, if they change nothing.
fn reported(api: &Fixture) {
    let wanted = ["archive-path", "extract-to-dir", "export", "top"];
    wait_for_events(api, &json!({ "container": [NAME], "event": wanted }), &wanted);
}

/// Raw requests, since `docker` sends the size of its own terminal.
fn terminal_sizes(api: &Fixture) {
    let create = |version: &str, size: Value| {
        let exec = json!({
            "Cmd": ["stty", "size"], "Tty": true, "ConsoleSize": size, "AttachStdout": true,
        });
        api.post(&format!("{version}/containers/{NAME}/exec"), exec)
    };
    let start = |created: &Answer, options: Value| {
        let id = created.json()["Id"].as_str().unwrap().to_owned();
        api.post(&format!("/exec/{id}/start"), options)
    };
    let size = json!([33, 77]);
    for (options, wanted) in [
        (json!({ "Tty": true }), "33 77\r\n"),
        (json!({ "Tty": true, "ConsoleSize": [40, 90] }), "40 90\r\n"),
    ] {
        let created = create("/v1.42", size.clone());
        assert_eq!(start(&created, options.clone()).text, wanted, "{options}");
    }
    // Without `Tty` here, the output is in frames. A terminal may pass the end of the line by itself.
    let framed = start(&create("/v1.42", size.clone()), json!({ "ConsoleSize": [40, 90] })).text;
    let frame = |text: &str| format!("\u{1}\0\0\0\0\0\0{}{text}", char::from(text.len() as u8));
    assert!([frame("33 77\r\n"), frame("33 77") + &frame("\r\n")].contains(&framed), "{framed:?}");
    let old = start(&create("/v1.41", size.clone()), json!({ "Tty": true })).text;
    assert!(!old.contains("33 77"), "1.41 has no ConsoleSize: {old}");
    for wrong in [json!("33x77"), json!([33]), json!([-1, 77]), json!([33, 65536])] {
        let refused = create("", wrong.clone());
        assert_eq!(refused.status, 400, "{wrong}: {}", refused.text);
        assert!(refused.message().contains("ConsoleSize"), "{wrong}: {}", refused.text);
        // A refused start leaves the exec as it was.
        let created = create("", size.clone());
        assert_eq!(start(&created, json!({ "Tty": true, "ConsoleSize": wrong })).status, 400);
        assert_eq!(start(&created, json!({ "Tty": true })).text, "33 77\r\n");
    }
}

/// `docker run`: create, attach, wait, start.
fn run(s: &TestServer) {
    let run = |options: &[&str], command: &[&str], input: &[u8]| {
        docker(s, &[&["run", "--rm"][..], options, &["busy:1"], command].concat(), input)
    };
    let (code, out, err) = run(&[], &["sh", "-c", "echo a; echo b >&2; exit 3"], b"");
    assert_eq!((code, out.as_str(), err.as_str()), (3, "a\n", "b\n"));
    // All output is there, though the program ends at once, and its input ends with the client's.
    let input = "line\n".repeat(100_000);
    let (code, out, err) = run(&["-i"], &["cat"], input.as_bytes());
    assert_eq!(code, 0, "{err}");
    assert!(out == input, "got {} of {} bytes back", out.len(), input.len());
    let terminal = run(&["-t"], &["tty"], b"").1;
    assert!(terminal.starts_with("/dev/") && terminal.ends_with("\r\n"), "{terminal:?}");
    let (code, _, err) = run(&[], &["nonsense"], b"");
    assert_eq!(code, 127, "{err}");
    assert!(err.contains("executable file not found"), "{err}");
    assert_eq!(run(&[], &["/etc"], b"").0, 126);
    // `--rm` has removed them all.
    assert_eq!(ok(s, &["ps", "-aq"]).lines().count(), 1);
    let id = ok(s, &["run", "-d", "--name", "single", "-p", "80", "-e", "A=b", "busy:1"]);
    assert_eq!(id.trim().len(), 64);
    assert_eq!(ok(s, &["port", "single", "80"]).lines().count(), 2, "one for each address family");
    let (code, _, err) = docker(s, &["run", "--name", "single", "busy:1"], b"");
    assert_eq!(code, 125);
    assert!(err.contains("Conflict. The container name \"/single\" is already in use"), "{err}");
    ok(s, &["rm", "-f", "single"]);
}

fn create(api: &Fixture, name: &str, body: Value) -> String {
    let created = api.post(&format!("/containers/create?name={name}"), body);
    assert_eq!(created.status, 201, "{}", created.text);
    assert!(created.json()["Warnings"].is_array(), "{}", created.text);
    assert!(!created.text.contains("unknown field"), "{}", created.text);
    created.json()["Id"].as_str().unwrap().to_owned()
}

fn done(answer: &Answer) {
    assert_eq!(answer.status, 204, "{}", answer.text);
}

/// Clients create a container's successor from what they read of it.
fn recreated(api: &Fixture) {
    let body = json!({
        "Image": "busy:1", "Cmd": ["sleep", "1000"], "Labels": { "tier": "front" },
        "ExposedPorts": { "80/tcp": {} }, "StopTimeout": 0, "Runtime": null,
        "HostConfig": {
            "Memory": 64 << 20, "PortBindings": { "80/tcp": [{ "HostPort": "" }] },
            "RestartPolicy": { "Name": "unless-stopped" }, "Binds": ["/tmp:/host:ro"],
        },
        "NetworkingConfig": { "EndpointsConfig": { "bridge": {} } },
    });
    create(api, "first", body);
    done(&api.post("/containers/first/start", Value::Null));
    let first = api.get("/containers/first/json").json();
    let ports = &first["NetworkSettings"]["Ports"]["80/tcp"][0];
    assert!(ports["HostPort"].as_str().unwrap().parse::<u16>().unwrap() > 0, "{ports}");
    assert_eq!(
        first["NetworkSettings"]["Networks"]["bridge"]["IPAddress"],
        first["NetworkSettings"]["IPAddress"]
    );
    let mut body = first["Config"].clone();
    body["HostConfig"] = first["HostConfig"].clone();
    body["NetworkingConfig"] = json!({ "EndpointsConfig": first["NetworkSettings"]["Networks"] });
    done(&api.post("/containers/first/rename?name=first-old", Value::Null));
    done(&api.delete("/containers/first-old?force=1"));
    create(api, "first", body);
    let second = api.get("/containers/first/json").json();
    for part in ["Config", "HostConfig", "Path", "Args"] {
        assert_eq!(second[part], first[part], "{part}");
    }
    done(&api.delete("/containers/first?v=1"));
    let missing = api.post("/containers/create", json!({ "Image": "none" }));
    assert_eq!(
        (missing.status.as_u16(), missing.message().as_str()),
        (404, "No such image: none:latest")
    );
    let foreign =
        api.post("/containers/create?platform=linux/mips64le", json!({ "Image": "busy:1" }));
    assert_eq!(foreign.status, 404, "so that the client pulls it: {}", foreign.text);
}

fn life(api: &Fixture) {
    create(
        api,
        "living",
        json!({
            "Image": "busy:1", "Cmd": ["sleep", "1000"], "StopSignal": "KILL",
            "HostConfig": { "Annotations": { "a": "b" } },
        }),
    );
    let post = |path: &str| api.post(&format!("/containers/living/{path}"), Value::Null);
    let listed = || api.get("/containers/json?all=1").json()[0].take();
    assert_eq!(listed()["Status"], "Created");
    for (version, annotations) in [("v1.45", Value::Null), ("v1.46", json!({ "a": "b" }))] {
        let listed = api.get(&format!("/{version}/containers/json?all=1")).json();
        assert_eq!(listed[0]["HostConfig"]["Annotations"], annotations, "{version}");
    }
    // As clients write the name that lists return.
    assert_eq!(api.get("//v1.44/containers//living/json").json()["Name"], "/living");
    assert_eq!(api.get("/containers/living/changes").text, "null");
    // Lists return the names of links, too.
    let host = json!({ "Links": ["living:near"] });
    create(api, "linked", json!({ "Image": "busy:1", "HostConfig": host }));
    assert_eq!(api.get("/containers/linked/near/json").json()["Name"], "/living");
    assert_eq!(api.get("/containers/linked/far/json").status, 404);
    done(&api.delete("/containers/linked"));
    done(&post("start"));
    assert_eq!(post("start").status, 304);
    let exec = || api.post("/containers/living/exec", json!({ "Cmd": ["true"] }));
    let start = |exec: &Value| {
        let path = format!("/exec/{}/start", exec["Id"].as_str().unwrap());
        api.post(&path, json!({ "Detach": true })).status
    };
    let [first, second] = [exec(), exec()].map(|created| created.json());
    done(&post("pause"));
    assert_eq!(start(&first), 409, "it can be started later");
    let paused = listed();
    assert_eq!(paused["State"], "paused");
    assert!(paused["Status"].as_str().unwrap().ends_with(" (Paused)"), "{paused}");
    assert_eq!(post("pause").status, 409);
    let refused = exec();
    assert!(
        refused.message().contains("is paused, unpause the container before exec"),
        "{}",
        refused.text
    );
    done(&post("unpause"));
    assert_eq!(start(&first), 200);
    done(&post("restart?t=0"));
    assert_eq!(start(&second), 404, "its run of the container has ended");
    let updated =
        api.post("/containers/living/update", json!({ "Memory": 32 << 20, "MemorySwap": -1 }));
    assert_eq!(updated.status, 200, "{}", updated.text);
    assert_eq!(api.get("/containers/living/json").json()["HostConfig"]["Memory"], 32 << 20);
    let limit = || api.get("/containers/living/json").json()["HostConfig"]["PidsLimit"].take();
    for (version, value, expected) in [("v1.40", 50, 50), ("v1.39", 0, 50), ("v1.40", -1, 0)] {
        let path = format!("/{version}/containers/living/update");
        assert_eq!(api.post(&path, json!({ "PidsLimit": value })).status, 200);
        assert_eq!(limit(), expected, "{version}: {value}");
    }
    let sizes = api.get("/containers/living/json?size=1").json();
    assert!(sizes["SizeRootFs"].as_i64().unwrap() > 0, "{sizes}");
    done(&post("stop"));
    assert_eq!(post("stop").status, 304);
    let killed = post("kill");
    assert_eq!(killed.status, 409);
    assert!(
        killed.message().starts_with("cannot kill container: living: container "),
        "{}",
        killed.text
    );
    let pruned = api.post("/containers/prune", Value::Null).json();
    assert_eq!(pruned["ContainersDeleted"].as_array().unwrap().len(), 1, "{pruned}");
    let filters = json!({ "container": ["living"], "type": ["container"] });
    let wanted = ["create", "start", "pause", "unpause", "die", "restart", "destroy"];
    let events = wait_for_events(api, &filters, &wanted);
    let die = events.iter().find(|event| event["Action"] == "die").unwrap();
    let attributes = &die["Actor"]["Attributes"];
    assert_eq!((&attributes["exitCode"], &attributes["image"]), (&json!("137"), &json!("busy:1")));
}

/// Returns the events once they include all `actions`. The server records them in the background.
fn wait_for_events(api: &Fixture, filters: &Value, actions: &[&str]) -> Vec<Value> {
    wait_for(&format!("the events {actions:?}"), || {
        let found = events(api, filters.clone());
        let is_recorded = |action: &&str| found.iter().any(|event| event["Action"] == *action);
        let is_complete = actions.iter().all(is_recorded);
        is_complete.then_some(found)
    })
}

/// Events so far.
fn events(api: &Fixture, filters: Value) -> Vec<Value> {
    let now = chrono::Utc::now().timestamp_micros();
    let (seconds, micros) = (now / 1_000_000, now % 1_000_000);
    let path = format!("/events?since=1&until={seconds}.{micros:06}&filters={}", filter(filters));
    let answer = api.get(&path);
    assert_eq!(answer.status, 200, "{}", answer.text);
    answer.text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The conditions of `wait`, each sent before the container changes.
fn waits(api: &Fixture) {
    let exits = json!({ "Image": "busy:1", "Cmd": ["sh", "-c", "exit 7"] });
    create(api, "ww", exits);
    let wait = |condition: &str| {
        api.post(&format!("/containers/ww/wait?condition={condition}"), Value::Null)
    };
    assert_eq!(wait("not-running").json()["StatusCode"], 0, "it was never started");
    assert_eq!(wait("sleeping").status, 400);
    // The head of the response confirms that the wait has begun.
    let [exit, removal] = ["next-exit", "removed"].map(|condition| {
        let host = api.server.host();
        let mut stream = UnixStream::connect(host.strip_prefix("unix://").unwrap()).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let path = format!("/v1.50/containers/ww/wait?condition={condition}");
        write!(stream, "POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        stream.read_exact(&mut [0]).unwrap();
        stream
    });
    let assert_exit_code = |stream: UnixStream| {
        let response = std::io::read_to_string(stream).unwrap();
        assert!(response.contains("\"StatusCode\":7"), "{response}");
    };
    done(&api.post("/containers/ww/start", Value::Null));
    assert_exit_code(exit);
    assert_eq!(wait("").json()["StatusCode"], 7);
    done(&api.delete("/containers/ww"));
    assert_exit_code(removal);
}

/// Attaching over a connection that is upgraded, and over one that is not.
fn streams(api: &Fixture) {
    let body = json!({
        "Image": "busy:1", "Cmd": ["sh", "-c", "read line; echo got $line"],
        "OpenStdin": true, "StdinOnce": true, "AttachStdin": true, "AttachStdout": true,
    });
    create(api, "stream", body);
    let host = api.server.host();
    let connect = |flags: &str, upgrade: &str| {
        let mut stream = UnixStream::connect(host.strip_prefix("unix://").unwrap()).unwrap();
        let request = format!(
            "POST /v1.44/containers/stream/attach?stream=1&{flags} HTTP/1.1\r\nHost: x\r\n{upgrade}Content-Length: 0\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let head = read_head(&mut stream);
        (stream, head)
    };
    let upgrade = "Connection: Upgrade\r\nUpgrade: tcp\r\n";
    let (mut client, head) = connect("stdin=1&stdout=1", upgrade);
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    assert!(head.contains("application/vnd.docker.multiplexed-stream"), "{head}");
    let (mut reader, head) = connect("stdout=1", "Connection: close\r\n");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    done(&api.post("/containers/stream/start", Value::Null));
    client.write_all(b"this\n").unwrap();
    client.shutdown(std::net::Shutdown::Write).unwrap();
    let mut output = Vec::new();
    client.read_to_end(&mut output).unwrap();
    assert_eq!(output, b"\x01\0\0\0\0\0\0\x09got this\n");
    let mut output = Vec::new();
    reader.read_to_end(&mut output).unwrap();
    assert!(String::from_utf8_lossy(&output).contains("got this\n"), "{output:?}");
    let logged = api.post("/containers/stream/attach?logs=1&stdout=1", Value::Null);
    assert!(logged.text.ends_with("got this\n"), "{}", logged.text);
    let keys = api.post("/containers/stream/attach?stream=1&detachKeys=ctrl-A", Value::Null);
    assert_eq!(keys.message(), "Invalid detach keys (ctrl-A) provided");
    done(&api.delete("/containers/stream"));
}

fn read_head(stream: &mut UnixStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.push(byte[0]);
    }
    String::from_utf8(head).unwrap()
}

/// dockerode sends input without asking for an upgrade, unless an option requires it. Docker then
/// answers on the bare connection.
fn bare_sessions(api: &Fixture) {
    let host = api.server.host();
    let send = |path: &str, headers: &str, body: Value| {
        let mut stream = UnixStream::connect(host.strip_prefix("unix://").unwrap()).unwrap();
        let body = body.to_string();
        let length = body.len();
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: x\r\n{headers}Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).unwrap();
        stream
    };
    let open = |path: &str, body: Value| {
        let mut stream = send(path, "", body);
        let head = read_head(&mut stream);
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
        assert!(head.contains("application/vnd.docker.raw-stream"), "{head}");
        assert!(!head.to_lowercase().contains("content-length"), "{head}");
        stream
    };
    let talk = |mut stream: UnixStream| {
        stream.write_all(b"this\n").unwrap();
        let mut output = Vec::new();
        stream.read_to_end(&mut output).unwrap();
        assert_eq!(output, b"\x01\0\0\0\0\0\0\x09got this\n");
    };
    let command = ["sh", "-c", "read line; echo got $line"];
    create(api, "bare", json!({ "Image": "busy:1", "Cmd": command, "OpenStdin": true }));
    let attached = open(
        "/containers/bare/attach?stream=true&stdin=true&stdout=true",
        json!({ "stream": true, "stdin": true, "stdout": true }),
    );
    done(&api.post("/containers/bare/start", Value::Null));
    talk(attached);
    done(&api.delete("/containers/bare?force=1"));
    // Only the server that has created an exec knows it.
    let exec = json!({ "Cmd": command, "AttachStdin": true, "AttachStdout": true });
    let mut created = String::new();
    let mut stream = send(&format!("/containers/{NAME}/exec"), "Connection: close\r\n", exec);
    stream.read_to_string(&mut created).unwrap();
    let (_, exec) = created.split_once("\r\n\r\n").unwrap();
    let exec: Value = serde_json::from_str(exec).unwrap();
    let path = format!("/exec/{}/start", exec["Id"].as_str().unwrap());
    talk(open(&path, json!({ "stdin": true })));
}

/// The request that starts an exec decides about frames, and not its terminal.
fn frames(api: &Fixture) {
    for (terminal, start, output) in [
        (false, json!({}), "\u{1}\0\0\0\0\0\0\u{2}a\n\u{2}\0\0\0\0\0\0\u{2}b\n"),
        (false, json!({ "Tty": true }), "a\n"),
        (true, json!({ "Tty": true }), "a\r\nb\r\n"),
    ] {
        let exec = json!({
            "Cmd": ["sh", "-c", "echo a; sleep 0.2; echo b >&2"], "Tty": terminal,
            "AttachStdout": true, "AttachStderr": true,
        });
        let exec = api.post(&format!("/containers/{NAME}/exec"), exec).json();
        let id = exec["Id"].as_str().unwrap();
        assert_eq!(api.post(&format!("/exec/{id}/start"), start).text, output, "{terminal}");
    }
    // Why a program cannot be started is output, too. Clients ask for the exit code afterwards.
    let exec = json!({ "Cmd": ["nonsense"], "AttachStdout": true });
    let exec = api.post(&format!("/containers/{NAME}/exec"), exec).json();
    let id = exec["Id"].as_str().unwrap();
    let started = api.post(&format!("/exec/{id}/start"), json!({}));
    assert_eq!(started.status, 200, "{}", started.text);
    assert!(started.text.contains("executable file not found"), "{}", started.text);
    assert_eq!(api.get(&format!("/exec/{id}/json")).json()["ExitCode"], 127);
}

fn the_end(s: &TestServer) {
    let (code, _, err) = docker(s, &["rm", NAME], b"");
    assert_eq!(code, 1);
    assert!(err.contains("stop the container before removing"), "{err}");
    ok(s, &["kill", NAME]);
    assert_eq!(ok(s, &["wait", NAME]), "137\n");
    assert!(ok(s, &["ps", "-a"]).contains("Exited (137)"));
    let (code, _, err) = docker(s, &["exec", NAME, "true"], b"");
    assert_eq!(code, 1);
    assert!(err.contains("is not running"), "{err}");
    ok(s, &["rm", NAME]);
    assert_eq!(ok(s, &["ps", "-aq"]), "");
}
