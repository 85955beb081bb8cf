//! Start, adoption, replacement and end of the process.
use crate::{clients::*, fixture::*};
use rustix::process::Signal;
use shoal_routes::EntryPoint;
use std::{fs, net::SocketAddr, os::unix::fs::MetadataExt, path::Path, process::Command};
use tokio::{net::TcpStream, task::JoinSet};
use tokio_util::sync::CancellationToken;

/// Clients that send requests which cannot be repeated, and fail if one is lost.
pub(crate) struct Load(JoinSet<usize>, CancellationToken);

impl Load {
    pub(crate) async fn start(at: SocketAddr) -> Load {
        let mut load = Load(JoinSet::new(), CancellationToken::new());
        for kind in ["kept", "kept", "new", "new", "http2"] {
            let end = load.1.clone();
            let connect = async move || {
                if kind == "http2" { Client::two(at).await } else { Client::one(at).await }
            };
            let mut client = connect().await;
            load.0.spawn(async move {
                let mut count = 0;
                while !end.is_cancelled() {
                    let answer = match client.send("POST app/", &[], whole("load")).await {
                        Ok(response) => read(response).await,
                        // After GOAWAY the request has not been sent, or is known to be unprocessed.
                        Err(error) if kind == "http2" && is_after_goaway(&error) => {
                            client = connect().await;
                            continue;
                        }
                        Err(error) => panic!("{kind}: {error:?}"),
                    };
                    assert!(answer.saw("load"), "{answer:?}");
                    if kind == "new" || answer.header("connection") == "close" {
                        client = connect().await;
                    }
                    count += 1;
                }
                count
            });
        }
        load
    }

    pub(crate) async fn finish(self) {
        self.1.cancel();
        assert!(self.0.join_all().await.iter().all(|count| *count > 0));
    }
}

fn is_after_goaway(error: &hyper::Error) -> bool {
    let cause =
        std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<h2::Error>());
    let is_graceful =
        |cause: &h2::Error| cause.is_go_away() && cause.reason() == Some(h2::Reason::NO_ERROR);
    error.is_canceled() || error.is_closed() || cause.is_some_and(is_graceful)
}

pub(crate) fn runs(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|s| !s.contains("State:\tZ"))
}

#[tokio::test]
async fn the_next_daemon_adopts_the_process_with_its_state_and_can_stop_it() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let pid = f.listening().await;
    let mut client = Client::one(f.at).await;
    f.others.insert(
        "old".into(),
        shoal_routes::Entry::HttpChallenge { token: "t".into(), answer: "a".into() }.into(),
    );
    f.send().await;
    f.restart_daemon().await;
    assert_eq!(f.listening().await, pid);
    assert_eq!(client.ask("GET app/.well-known/acme-challenge/t", &[]).await.text(), "a");
    f.others.clear();
    f.send().await;
    assert!(client.ask("GET app/.well-known/acme-challenge/t", &[]).await.saw("host: app.test"));
    f.running.abort();
    shoal_http::Proxy::new(f.launch.clone()).stop().await;
    assert!(!runs(pid) && TcpStream::connect(f.at).await.is_err());
}

#[tokio::test]
async fn another_program_file_takes_over_under_load_and_the_old_process_finishes() {
    let (task, next) = (Task::new().await, Task::new().await);
    let mut f = Fixture::new(&[&task]).await;
    let old = f.listening().await;
    let mut socket = websocket(f.at).await;
    let copy = f.directory.path().join("program");
    // By another process, since no child of this one may inherit the file open for writing.
    assert!(Command::new("cp").arg(&f.launch.program).arg(&copy).status().unwrap().success());
    f.launch.program = copy;
    let load = Load::start(f.at).await;
    f.restart_daemon().await;
    assert_eq!(f.listening().await, old);
    let mut idle = Client::one(f.at).await;
    idle.ask("GET app/", &[]).await;
    f.send().await;
    assert_eq!(f.listening().await, old, "it has no backends yet");
    f.serve("app", &[&task]).await;
    until("the new process", async || f.listening().await != old).await;

    f.serve("app", &[&next]).await;
    let last = idle.post("app/", whole("")).await;
    assert_eq!(
        (last.header("connection"), last.header("task")),
        ("close", &*next.address.to_string())
    );
    until("requests", async || next.requests() > 200).await;
    assert_echoes(&mut socket).await;
    drop(socket);
    until("the old process's end", async || !runs(old)).await;
    load.finish().await;
}

#[tokio::test]
async fn a_program_that_does_not_start_leaves_the_old_process_in_charge() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let old = f.listening().await;
    f.launch.program = "/bin/sh".into();
    f.launch.arguments = vec!["-c".into(), "echo broken >&2".into()];
    f.restart_daemon().await;
    f.send().await;
    f.serve("app", &[&task]).await;
    let status = f.proxy.status();
    until("the error", async || {
        status.borrow().error.as_ref().is_some_and(|e| e.ends_with("broken"))
    })
    .await;
    assert_eq!(f.listening().await, old);
    assert_eq!(Client::one(f.at).await.ask("GET app/", &[]).await.status, 200);
}

#[tokio::test]
async fn a_process_that_dies_or_hangs_is_replaced_with_the_present_state() {
    let task = Task::new().await;
    let f = Fixture::new(&[&task]).await;
    for fate in [Signal::KILL, Signal::STOP] {
        let pid = f.listening().await;
        signal(pid, fate);
        until("another process", async || f.listening().await != pid).await;
        assert!(!runs(pid));
        assert_eq!(Client::one(f.at).await.ask("GET app/", &[]).await.status, 200);
    }
}

#[tokio::test]
async fn a_deleted_control_socket_is_restored_also_by_the_next_daemon() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    let pid = f.listening().await;
    let mut kept = Client::one(f.at).await;
    for restarts in [false, true, true] {
        fs::remove_file(&f.launch.socket).unwrap();
        if restarts {
            f.restart_daemon().await;
        }
        until("the socket", async || f.proxy.metrics().await.is_some()).await;
        assert_eq!(f.listening().await, pid);
        assert_eq!(kept.ask("GET app/", &[]).await.status, 200);
    }
}

#[tokio::test]
async fn listeners_follow_the_settings_and_a_port_in_use_is_named_until_it_is_free() {
    let mut f = Fixture::new(&[]).await;
    let taken = std::net::TcpListener::bind((f.at.ip(), 18090)).unwrap();
    f.settings
        .entry_points
        .insert("more".into(), EntryPoint { port: 18090, ..EntryPoint::default() });
    f.send().await;
    let status = f.proxy.status();
    assert!(status.borrow().error.as_ref().unwrap().contains("port 18090: Address already in use"));
    drop(taken);
    until("the port", async || status.borrow().ports == [PORT, 18090]).await;
    assert_eq!(status.borrow().error, None);
    f.settings.entry_points.remove("web");
    f.send().await;
    until("the port to close", async || TcpStream::connect(f.at).await.is_err()).await;
}

/// It needs root, as the product does.
#[tokio::test]
async fn the_process_is_in_its_namespace_without_privileges_and_follows_it_when_it_is_replaced() {
    let namespace = || {
        let enter = "ip link set lo up && echo && read end";
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", enter]);
        let piped = std::process::Stdio::piped;
        let mut holder = command.stdin(piped()).stdout(piped()).spawn().unwrap();
        std::io::Read::read_exact(holder.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        holder
    };
    let mut holders = [namespace(), namespace()];
    let directory = tempfile::tempdir().unwrap();
    let link = directory.path().join("netns");
    let point = |holder: &std::process::Child| {
        std::os::unix::fs::symlink(
            format!("/proc/{}/ns/net", holder.id()),
            link.with_extension("new"),
        )
        .unwrap();
        fs::rename(link.with_extension("new"), &link).unwrap();
    };
    point(&holders[0]);
    let mut f = Fixture::launched(&[], |launch| launch.netns = Some(link.clone())).await;
    f.settings.entry_points.insert("low".into(), EntryPoint { port: 80, ..EntryPoint::default() });
    f.send().await;
    assert_eq!(f.proxy.status().borrow().ports, [80, PORT]);
    let (pid, inode) = (f.listening().await, |path: &Path| fs::metadata(path).unwrap().ino());
    for thread in fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten() {
        let Ok(status) = fs::read_to_string(thread.path().join("status")) else { continue };
        let none =
            ["Inh", "Prm", "Eff", "Bnd", "Amb"].map(|set| format!("Cap{set}:\t0000000000000000"));
        let nobody = ["Uid", "Gid"].map(|id| format!("{id}:{}", "\t65534".repeat(4)));
        for line in none.iter().chain(&nobody).map(String::as_str).chain([
            "NoNewPrivs:\t1",
            "Seccomp:\t2",
            "Groups:\t ",
        ]) {
            assert!(status.lines().any(|own| own == line), "{line} in {status}");
        }
        assert_eq!(inode(&thread.path().join("ns/net")), inode(&link));
    }
    assert_eq!(fs::read_dir(format!("/proc/{pid}/root")).unwrap().count(), 0, "its root is empty");
    assert_eq!(fs::metadata(format!("/proc/{pid}/mem")).unwrap().uid(), 0, "it is not dumpable");
    for file in [&f.launch.socket, &f.launch.access_log] {
        let file = fs::metadata(file).unwrap();
        assert_eq!((file.uid(), file.mode() & 0o777), (0, 0o600));
    }
    point(&holders[1]);
    until("another process", async || f.listening().await != pid).await;
    assert_eq!(inode(Path::new(&format!("/proc/{}/ns/net", f.listening().await))), inode(&link));
    for holder in &mut holders {
        holder.wait().unwrap();
    }
}
