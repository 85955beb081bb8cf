//! Copies files of real containers, and reads their changes, sizes, usage and processes.
#![expect(clippy::unwrap_used, reason = "a test ends at the first surprise")]

use std::fs;
use std::io::Cursor;
use std::time::Duration;

use crate::common::{Home, exec, logged, run, script, shell};
use futures_util::StreamExt;
use shoal_containers::{
    ByteStream, ContainerSpec, ExtractOptions, Mount, Runtime, RuntimeError, VolumeMount,
};
use shoal_test_support::{PATIENCE, timing, wait_for_async};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

/// Size of the files by which sizes and memory grow.
const BIG: u64 = 20_000_000;

/// A specification that runs a script, and then waits.
fn waiting(name: &str, commands: &str) -> ContainerSpec {
    let volume =
        VolumeMount { name: "rows".to_owned(), target: "/data".into(), ..VolumeMount::default() };
    let mounts = vec![Mount::Volume(volume), Mount::tmpfs("/cache")];
    ContainerSpec { mounts, ..script(name, &format!("{commands}; echo ready; exec sleep 1000")) }
}

async fn started(runtime: &Runtime, spec: ContainerSpec) -> String {
    let id = run(runtime, spec).await;
    logged(runtime, &id, "ready").await;
    id
}

async fn all(mut tar: ByteStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(chunk) = tar.next().await {
        bytes.extend_from_slice(&chunk.unwrap());
    }
    bytes
}

/// Copies a file or directory of a container into one of its directories.
async fn copy(runtime: &Runtime, id: &str, from: &str, to: &str) -> Result<(), String> {
    let (_, tar) = runtime.archive(id, from).await.map_err(|e| e.to_string())?;
    let tar = Cursor::new(all(tar).await);
    let extracted = runtime.extract(id, to, tar, ExtractOptions::default()).await;
    extracted.map_err(|e| e.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_copied_with_owners_and_links_to_all_that_is_mounted() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let make = "mkdir -p /home/app/in; echo text >/home/app/in/file; chown 1000:2000 /home/app/in; \
                ln /home/app/in/file /home/app/same; ln -s app /home/link; echo fast >/cache/quick";
    let id = started(&runtime, waiting("files", make)).await;
    copy(&runtime, &id, "/home/app", "/tmp").await.unwrap();
    let look = "cat /tmp/app/in/file; stat -c '%u %g' /tmp/app/in; stat -c %h /tmp/app/same";
    assert_eq!(exec(&runtime, &id, shell(look)).await.1, "text\n1000 2000\n2\n");
    // Through a link, into a volume.
    copy(&runtime, &id, "/home/link/in/file", "/data").await.unwrap();
    let volume = home.dir.path().join("volumes/rows/_data");
    assert_eq!(fs::read_to_string(volume.join("file")).unwrap(), "text\n");
    copy(&runtime, &id, "/cache/quick", "/home/link").await.unwrap();
    assert_eq!(exec(&runtime, &id, shell("cat /home/app/quick")).await.1, "fast\n");
    let link = runtime.stat_path(&id, "/home/link").await.unwrap();
    assert_eq!((link.name.as_str(), link.link_target.as_str()), ("link", "/home/app"));
    let file = runtime.stat_path(&id, "home/link/in/file").await.unwrap();
    assert_eq!((file.size, file.mode), (5, 0o644));
    for (path, reason) in [
        ("/home/app/in/file", "extraction point is not a directory"),
        ("/none", "Could not find the file /none in container files"),
    ] {
        assert_eq!(copy(&runtime, "files", "/etc/passwd", path).await.unwrap_err(), reason);
    }
    let file_as_directory = copy(&runtime, "files", "/etc/passwd/", "/tmp").await;
    assert_eq!(file_as_directory.unwrap_err(), "not a directory");
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_link_leads_out_of_a_container() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let outside = home.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("secret"), "host").unwrap();
    let outside = outside.to_str().unwrap();
    let make = format!("ln -s {outside} /tmp/out; ln -s ../../../../..{outside} /tmp/up");
    let id = started(&runtime, waiting("links", &make)).await;
    for stopped in [false, true] {
        if stopped {
            runtime.stop(&id, Some(Duration::ZERO)).await.unwrap();
        }
        for link in ["/tmp/out", "/tmp/up"] {
            let target = runtime.stat_path(&id, link).await.unwrap().link_target;
            assert_eq!(target, outside, "a path in the container");
            let error = copy(&runtime, &id, &format!("{link}/secret"), "/tmp").await.unwrap_err();
            assert!(error.starts_with("Could not find the file"), "{error}");
            let error = copy(&runtime, &id, "/etc/passwd", link).await.unwrap_err();
            assert!(error.starts_with("Could not find the file"), "{error}");
        }
    }
    assert_eq!(fs::read_dir(outside).unwrap().count(), 1);
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_copied_into_a_container_that_does_not_run_and_out_of_it() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = runtime.create(waiting("still", "true")).await.unwrap().id;
    for target in ["/home", "/data"] {
        copy(&runtime, &id, "/etc/passwd", target).await.unwrap();
    }
    assert!(home.dir.path().join("volumes/rows/_data/passwd").exists());
    assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(&id), "still mounted");
    runtime.start(&id).await.unwrap();
    logged(&runtime, &id, "ready").await;
    let (_, out, _) =
        exec(&runtime, &id, shell("cmp /home/passwd /data/passwd && echo same")).await;
    assert_eq!(out, "same\n");
    let hosts = exec(&runtime, &id, shell("cat /etc/hosts")).await.1;
    runtime.stop(&id, Some(Duration::ZERO)).await.unwrap();
    copy(&runtime, &id, "/etc/hosts", "/data").await.unwrap();
    let copied = fs::read_to_string(home.dir.path().join("volumes/rows/_data/hosts")).unwrap();
    assert!(copied == hosts && copied.contains("localhost"), "{copied}");
    copy(&runtime, &id, "/data/passwd", "/tmp").await.unwrap();
    assert_eq!(runtime.stat_path(&id, "/tmp/passwd").await.unwrap().name, "passwd");
    runtime.remove(&id, false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_leaves_ends_its_copy() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let make = format!("head -c {BIG} /dev/zero >/home/big");
    let id = started(&runtime, waiting("left", &make)).await;
    runtime.stop(&id, Some(Duration::ZERO)).await.unwrap();
    let (stat, mut tar) = runtime.archive(&id, "/home/big").await.unwrap();
    assert_eq!(stat.size, i64::try_from(BIG).unwrap());
    tar.next().await.unwrap().unwrap();
    drop(tar);
    // A copy in progress would keep a stopped container from being removed.
    let removed = timeout(timing::limit(Duration::from_secs(10)), runtime.remove(&id, false)).await;
    removed.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_pauses_during_a_copy_does_not_hold_up_the_container() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let make = format!("head -c {BIG} /dev/zero >/home/big");
    let id = started(&runtime, waiting("paused", &make)).await;
    runtime.stop(&id, Some(Duration::ZERO)).await.unwrap();
    let (_, mut tar) = runtime.archive(&id, "/home/big").await.unwrap();
    tar.next().await.unwrap().unwrap();
    timeout(PATIENCE, runtime.start(&id)).await.unwrap().unwrap();
    // The rest of the tar is lost, and the client learns that.
    let chunks: Vec<_> = tar.collect().await;
    assert!(chunks.last().unwrap().is_err());
    runtime.stop(&id, Some(Duration::ZERO)).await.unwrap();
    let (mut client, tar) = tokio::io::duplex(8);
    let (copying, own) = (runtime.clone(), id.clone());
    let copy =
        tokio::spawn(
            async move { copying.extract(&own, "/tmp", tar, ExtractOptions::default()).await },
        );
    // Returns when the copy has begun to read.
    client.write_all(&[0; 64]).await.unwrap();
    timeout(PATIENCE, runtime.remove(&id, false)).await.unwrap().unwrap();
    copy.await.unwrap().unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_and_sizes_are_those_of_the_containers_own_files() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let make = "rm /etc/group; echo more >>/etc/passwd; mkdir /home/new; echo a >/data/hidden; \
                head -c 5000 /dev/zero >/home/new/file";
    let id = started(&runtime, waiting("diff", make)).await;
    let changes = runtime.changes(&id).await.unwrap();
    let shown = changes.iter().map(|c| format!("{:?} {}", c.kind, c.path.display()));
    assert_eq!(
        shown.collect::<Vec<_>>(),
        [
            "Added /cache",
            "Added /data",
            "Modified /etc",
            "Deleted /etc/group",
            "Modified /etc/passwd",
            "Modified /home",
            "Added /home/new",
            "Added /home/new/file",
        ]
    );
    let sizes = runtime.sizes(&id).await.unwrap();
    assert!((5000..10_000).contains(&sizes.rw) && sizes.root_fs > sizes.rw, "{sizes:?}");
    let tar = all(runtime.export(&id).await.unwrap()).await;
    let has = |name: &str| tar.windows(name.len()).any(|bytes| bytes == name.as_bytes());
    assert!(has("home/new/file") && has("etc/passwd") && !has("data/hidden"));
    let created = runtime.create(waiting("new", "true")).await.unwrap().id;
    assert!(runtime.changes(&created).await.unwrap().is_empty());
    assert_eq!(runtime.sizes(&created).await.unwrap().rw, 0);
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_grow_with_what_a_container_uses() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = started(&runtime, waiting("busy", "true")).await;
    let before = runtime.stats(&id).await.unwrap();
    let work = format!(
        "head -c {BIG} /dev/zero >/cache/big; n=0; while [ $n -lt 300000 ]; do n=$((n+1)); done"
    );
    assert_eq!(exec(&runtime, &id, shell(&work)).await.0, 0);
    let after = runtime.stats(&id).await.unwrap();
    assert!(after.memory.usage > before.memory.usage + BIG / 2, "{:?}", after.memory);
    assert!(after.memory.usage < after.memory.limit, "{:?}", after.memory);
    assert!(after.cpu.total > before.cpu.total + 10_000_000, "{:?}", after.cpu);
    assert!(after.cpu.host > before.cpu.host && after.cpu.online > 0, "{:?}", after.cpu);
    assert!(after.pids > 0 && after.read > before.read);
    runtime.stop(&id, Some(Duration::ZERO)).await.unwrap();
    let error = runtime.stats(&id).await.unwrap_err();
    assert!(matches!(error, RuntimeError::NotRunning { .. }), "{error}");
    runtime.remove(&id, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn top_lists_the_processes_of_the_container_only() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = started(&runtime, waiting("procs", "sleep 1234 & true")).await;
    // The shell's child may not have executed its program yet.
    let top = wait_for_async("both processes", async || {
        let top = runtime.top(&id, "").await.unwrap();
        let commands: Vec<&str> = top.processes.iter().map(|row| row[7].as_str()).collect();
        let has_both = commands.contains(&"sleep 1234") && commands.contains(&"sleep 1000");
        has_both.then_some(top)
    })
    .await;
    assert_eq!(top.titles, ["UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"]);
    assert_eq!(top.processes.len(), 2, "{top:?}");
    let pid = runtime.inspect(&id).unwrap().pid.unwrap().to_string();
    assert!(top.processes.iter().any(|row| row[1] == pid));
    let own = runtime.top(&id, "-o pid,comm").await.unwrap();
    assert_eq!((own.titles.len(), own.processes.len()), (2, 2));
    let error = runtime.top(&id, "--nonsense").await.unwrap_err().to_string();
    assert!(error.starts_with("invalid container ps arguments: "), "{error}");
    runtime.remove(&id, true).await.unwrap();
}
