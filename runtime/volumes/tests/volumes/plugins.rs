//! Volume plugins over real sockets: a correct one, and faulty ones.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use shoal_test_support::timing;
use shoal_volumes::{NewVolume, PluginDirectories, Volumes, VolumesConfig};
use tempfile::TempDir;

/// A plugin's answer to a call.
enum Reply {
    Json(Value),
    Status(u16, Value),
    Text(&'static str),
    /// The plugin never answers.
    Nothing,
}

/// Calls that a plugin received: method, volume, caller.
type Calls = Arc<Mutex<Vec<String>>>;

/// A plugin that answers by `reply`, for as long as the test runs.
fn plugin(socket: &Path, reply: impl Fn(&str, &Value) -> Reply + Send + Sync + 'static) -> Calls {
    fs::create_dir_all(socket.parent().unwrap()).unwrap();
    let listener = UnixListener::bind(socket).unwrap();
    let (calls, reply) = (Calls::default(), Arc::new(reply));
    let seen = Arc::clone(&calls);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let (seen, reply) = (Arc::clone(&seen), Arc::clone(&reply));
            thread::spawn(move || answer(stream, &seen, &*reply));
        }
    });
    calls
}

fn answer(stream: UnixStream, seen: &Calls, reply: &dyn Fn(&str, &Value) -> Reply) {
    let mut reader = BufReader::new(stream);
    let (mut first, mut length) = (String::new(), 0);
    reader.read_line(&mut first).unwrap();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        let line = line.trim().to_ascii_lowercase();
        if let Some(text) = line.strip_prefix("content-length:") {
            length = text.trim().parse().unwrap();
        }
        if line.is_empty() {
            break;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    let question: Value = serde_json::from_slice(&body).unwrap();
    let method = first.split(' ').nth(1).unwrap().trim_start_matches('/').to_owned();
    let text = |key: &str| question[key].as_str().unwrap_or_default().to_owned();
    seen.lock().unwrap().push(format!("{method} {} {}", text("Name"), text("ID")));
    let (status, body) = match reply(&method, &question) {
        Reply::Json(value) => (200, value.to_string()),
        Reply::Status(status, value) => (status, value.to_string()),
        Reply::Text(text) => (200, text.to_owned()),
        Reply::Nothing => {
            thread::sleep(Duration::from_secs(600));
            return;
        }
    };
    let mut stream = reader.into_inner();
    let length = body.len();
    // The caller may have given up.
    let _ = write!(stream, "HTTP/1.1 {status} x\r\nContent-Length: {length}\r\n\r\n{body}");
}

/// The usual answers of a volume plugin.
fn usual(method: &str) -> Reply {
    Reply::Json(match method {
        "Plugin.Activate" => json!({ "Implements": ["VolumeDriver"] }),
        "VolumeDriver.Capabilities" => json!({ "Capabilities": { "Scope": "global" } }),
        "VolumeDriver.Get" => return Reply::Status(500, json!({ "Err": "volume not found" })),
        "VolumeDriver.List" => json!({ "Volumes": null, "Err": "" }),
        _ => json!({ "Err": "" }),
    })
}

fn open(home: &TempDir) -> Volumes {
    let plugins = PluginDirectories::only(vec![home.path().join("plugins")]);
    Volumes::open(VolumesConfig { root: home.path().join("volumes"), plugins }).unwrap()
}

fn new(name: &str, driver: &str) -> NewVolume {
    let (name, driver) = (name.to_owned(), driver.to_owned());
    NewVolume { name, driver, ..NewVolume::default() }
}

#[test]
fn a_plugin_gets_each_call_of_a_volume_s_life_once() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("far");
    fs::create_dir(&data).unwrap();
    let shown = data.clone();
    let calls =
        plugin(&home.path().join("plugins/good/good.sock"), move |method, _| match method {
            "VolumeDriver.Mount" => Reply::Json(json!({ "Mountpoint": shown })),
            "VolumeDriver.List" => Reply::Json(
                json!({ "Volumes": [{ "Name": "old", "Mountpoint": "" }, { "Name": "db" }] }),
            ),
            method => usual(method),
        });
    let volumes = open(&home);
    assert_eq!(volumes.drivers().into_iter().collect::<Vec<_>>(), ["good", "local"]);
    assert_eq!(volumes.claim(new("db", "good:latest"), "c1").unwrap().1, "good");
    assert_eq!(volumes.mount("db", "c1", None).unwrap(), data);
    volumes.unmount("db", "c1").unwrap();
    volumes.unmount("db", "c1").unwrap();
    let listing = volumes.list();
    let names: Vec<_> = listing.volumes.iter().map(|v| (&*v.name, &*v.scope)).collect();
    assert_eq!(names, [("db", "global"), ("old", "global")]);
    assert_eq!(volumes.held(), [], "it is not on this host");
    volumes.release("db", "c1", false);
    volumes.remove("db", false).unwrap();
    assert_eq!(
        *calls.lock().unwrap(),
        [
            "Plugin.Activate  ",
            "VolumeDriver.Capabilities  ",
            "VolumeDriver.Get db ",
            "VolumeDriver.Create db ",
            "VolumeDriver.Mount db c1",
            "VolumeDriver.Unmount db c1",
            "VolumeDriver.List  ",
            "VolumeDriver.Remove db ",
        ]
    );
    fs::remove_file(home.path().join("plugins/good/good.sock")).unwrap();
    assert_eq!(volumes.drivers().len(), 1, "it is gone");
}

#[test]
fn a_volume_at_two_paths_of_a_container_is_mounted_once_for_it() {
    let home = tempfile::tempdir().unwrap();
    let calls = plugin(&home.path().join("plugins/each.sock"), |method, question| match method {
        "VolumeDriver.Mount" => {
            let own = format!("/mnt/{}", question["ID"].as_str().unwrap());
            Reply::Json(json!({ "Mountpoint": own }))
        }
        method => usual(method),
    });
    let volumes = open(&home);
    volumes.create(new("db", "each")).unwrap();
    calls.lock().unwrap().clear();
    for container in ["c1", "c2", "c1"] {
        let path = volumes.mount("db", container, None).unwrap();
        assert_eq!(path, Path::new("/mnt").join(container));
    }
    (0..2).for_each(|_| volumes.unmount("db", "c1").unwrap());
    assert_eq!(
        *calls.lock().unwrap(),
        ["VolumeDriver.Mount db c1", "VolumeDriver.Mount db c2", "VolumeDriver.Unmount db c1"]
    );
}

#[test]
fn a_plugin_that_hangs_holds_up_nothing_but_its_own_volume() {
    let home = tempfile::tempdir().unwrap();
    plugin(&home.path().join("plugins/slow.sock"), |method, _| match method {
        "VolumeDriver.Mount" | "VolumeDriver.List" => Reply::Nothing,
        method => usual(method),
    });
    plugin(&home.path().join("plugins/deaf.sock"), |_, _| Reply::Nothing);
    let volumes = open(&home);
    volumes.claim(new("far", "slow"), "c1").unwrap();
    let mounting = volumes.clone();
    thread::spawn(move || mounting.mount("far", "c1", None));
    thread::sleep(Duration::from_millis(100));
    let begin = Instant::now();
    // Without a driver, the plugins would be asked whether they have the volume.
    volumes.claim(new("near", "local"), "c2").unwrap();
    volumes.mount("near", "c2", None).unwrap();
    assert_eq!(volumes.inspect("near").unwrap().name, "near");
    timing::at_most(begin.elapsed(), Duration::from_secs(1), "using another volume");
    let listing = volumes.list();
    assert_eq!(listing.volumes.len(), 2);
    assert_eq!(listing.warnings.len(), 2, "{:?}", listing.warnings);
    timing::at_most(begin.elapsed(), Duration::from_secs(10), "the first listing");
    let begin = Instant::now();
    assert_eq!(volumes.list().warnings.len(), 2, "they are skipped for a while");
    timing::at_most(begin.elapsed(), Duration::from_secs(1), "the second listing");
}

#[test]
fn a_volume_that_a_plugin_has_is_found_without_its_drivers_name() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("share");
    fs::create_dir(&data).unwrap();
    let shown = data.clone();
    let calls = plugin(&home.path().join("plugins/gfs.sock"), move |method, question| {
        match (method, question["Name"].as_str().unwrap_or_default()) {
            // Keys as some plugins write them.
            ("VolumeDriver.Get", "data/part") => {
                Reply::Json(json!({ "volume": { "name": "data/part", "Status": { "err": 1 } } }))
            }
            ("VolumeDriver.Mount", _) => Reply::Json(json!({ "MountPoint": shown, "err": "" })),
            _ => usual(method),
        }
    });
    let volumes = open(&home);
    let claimed = volumes.claim(new("data/part", ""), "c1").unwrap();
    assert_eq!(claimed, ("data/part".to_owned(), "gfs".to_owned()));
    assert_eq!(volumes.mount("data/part", "c1", None).unwrap(), data);
    volumes.unmount("data/part", "c1").unwrap();
    let created = |line: &String| line.starts_with("VolumeDriver.Create");
    assert!(!calls.lock().unwrap().iter().any(created), "it existed already");
    assert_eq!(volumes.inspect("data/part").unwrap().status, Some(json!({ "err": 1 })));
    assert_eq!(volumes.claim(new("own", ""), "c1").unwrap().1, "local");
    drop(volumes);
    assert_eq!(open(&home).inspect("data/part").unwrap().driver, "gfs", "its record is found");
}

#[test]
fn rubbish_is_an_error_that_names_plugin_and_volume() {
    let home = tempfile::tempdir().unwrap();
    let calls = plugin(&home.path().join("plugins/odd.sock"), |method, question| {
        match (method, question["Name"].as_str().unwrap_or_default()) {
            ("VolumeDriver.Create", "full") => Reply::Status(500, json!({ "Err": "no space" })),
            ("VolumeDriver.Create", "text") => Reply::Text("<html>hello</html>"),
            ("VolumeDriver.Mount", _) => Reply::Json(json!({ "Mountpoint": "../etc" })),
            _ => usual(method),
        }
    });
    fs::write(home.path().join("plugins/lost.spec"), "somewhere").unwrap();
    let volumes = open(&home);
    let create =
        |name: &str, driver: &str| volumes.create(new(name, driver)).map_err(|e| e.to_string());
    assert_eq!(create("full", "odd").unwrap_err(), "create full: volume plugin \"odd\": no space");
    let error = create("text", "odd").unwrap_err();
    assert!(error.contains("\"odd\"") && error.contains("does not follow the protocol"), "{error}");
    let error = create("some", "lost").unwrap_err();
    assert!(error.contains("lost.spec") && error.contains("specifies no protocol"), "{error}");
    assert_eq!(
        create("some", "none").unwrap_err(),
        "error looking up volume plugin none: plugin \"none\" not found"
    );
    assert_eq!(volumes.list().volumes.len(), 0, "none of them was made");
    create("here", "odd").unwrap();
    let error = volumes.mount("here", "c1", None).unwrap_err().to_string();
    assert!(error.contains("not a path of this host"), "{error}");
    assert_eq!(calls.lock().unwrap().last().unwrap(), "VolumeDriver.Unmount here c1");
}

#[test]
fn a_container_waits_for_a_plugin_that_starts_after_the_daemon() {
    let home = tempfile::tempdir().unwrap();
    let volumes = open(&home);
    let socket = home.path().join("plugins/late.sock");
    let starting = thread::spawn(move || {
        thread::sleep(Duration::from_millis(300));
        plugin(&socket, |method, _| usual(method))
    });
    volumes.claim(new("db", "late"), "c1").unwrap();
    let calls = starting.join().unwrap();
    assert_eq!(calls.lock().unwrap().last().unwrap(), "VolumeDriver.Create db ");
}
