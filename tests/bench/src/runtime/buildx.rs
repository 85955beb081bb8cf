//! `docker build` through buildx: its time beside Docker's daemon with BuildKit, and the bytes that it sends.

use crate::report::{Aim, Row, middle};
use anyhow::{Context as _, ensure};
use shoal_tests::{Cluster, Outcome, WEB_IMAGE, web_image};
use std::{
    env, fs,
    io::{self, Read, Write},
    net::Shutdown,
    os::unix::{
        fs::symlink,
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Instant,
};

const TIME_AIM: f64 = 1.2;
/// Of the first build's bytes, percent.
const BYTES_AIM: f64 = 2.0;
/// Files and their size in bytes, for the cached build and for the transfer.
const SMALL: Files = Files { count: 200, size: 25_000 };
const LARGE: Files = Files { count: 2_000, size: 100_000 };

struct Files {
    count: usize,
    size: usize,
}

/// Docker's newest client with buildx. Both daemons get the same one.
struct Client {
    program: PathBuf,
    configuration: PathBuf,
}

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let shoal = Cluster::builder().start()?;
    let docker = Cluster::builder().without_daemons().start()?;
    docker.node(0).start_dockerd(&provided("SHOAL_DOCKERD")?, &[])?;
    for cluster in [&shoal, &docker] {
        cluster.load_image(&web_image()?)?;
    }
    let client = Client::new(shoal.directory().join("client"))?;
    let ours = shoal.node(0).api_socket();
    let peer = docker.node(0).api_socket();

    let small = SMALL.write(shoal.directory().join("small"))?;
    // The first round fills both caches.
    let round = |_| Ok([client.build(&ours, &small)?, client.build(&peer, &small)?]);
    let rounds = (0..=runs).map(round).collect::<anyhow::Result<Vec<_>>>()?.split_off(1);
    let [time, peer] = middle(rounds)?;

    let large = LARGE.write(shoal.directory().join("large"))?;
    let relay = shoal.directory().join("relay.sock");
    let sent = count_bytes(UnixListener::bind(&relay)?, ours);
    client.build(&relay, &large)?;
    let first = sent.swap(0, Ordering::Relaxed);
    fs::write(large.join("list"), "other dependencies")?;
    client.build(&relay, &large)?;
    let share = 100.0 * sent.load(Ordering::Relaxed) as f64 / first as f64;

    for cluster in [shoal, docker] {
        let left = cluster.remove();
        ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    }
    Ok(vec![
        Row {
            what: "5 cached steps through buildx (peer: dockerd with BuildKit)".to_owned(),
            unit: "s",
            ours: time,
            aim: Aim::RatioAtMost { peer, most: TIME_AIM },
        },
        Row {
            what: "bytes sent after a small file of 200 MB has changed, of the first build's"
                .to_owned(),
            unit: "%",
            ours: share.into(),
            aim: Aim::AtMost(BYTES_AIM),
        },
    ])
}

impl Files {
    /// Writes a context, and returns its directory.
    fn write(&self, directory: PathBuf) -> io::Result<PathBuf> {
        fs::create_dir(&directory)?;
        let dockerfile = format!("FROM {WEB_IMAGE}\n{}", super::build::STEPS);
        fs::write(directory.join("Dockerfile"), dockerfile)?;
        fs::write(directory.join("list"), "dependencies")?;
        for number in 0..self.count {
            fs::write(directory.join(format!("file-{number}")), vec![number as u8 | 1; self.size])?;
        }
        Ok(directory)
    }
}

impl Client {
    fn new(configuration: PathBuf) -> anyhow::Result<Client> {
        fs::create_dir_all(configuration.join("cli-plugins"))?;
        symlink(provided("SHOAL_BUILDX")?, configuration.join("cli-plugins/docker-buildx"))?;
        Ok(Client { program: provided("SHOAL_NEWEST_DOCKER")?, configuration })
    }

    /// Returns the seconds that a build takes.
    fn build(&self, socket: &Path, context: &Path) -> anyhow::Result<f64> {
        let mut command = Command::new(&self.program);
        command.env_clear().env("DOCKER_CONFIG", &self.configuration);
        command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
        command.args(["build", "-t", "app"]).arg(context);
        let start = Instant::now();
        Outcome::of(&mut command)?.ok()?;
        Ok(start.elapsed().as_secs_f64())
    }
}

fn provided(variable: &str) -> anyhow::Result<PathBuf> {
    let path = env::var_os(variable).map(PathBuf::from);
    path.with_context(|| format!("{variable} is not set: cargo xtask bench runtime provides it"))
}

/// Relays connections to a daemon until the program ends, and counts the bytes that clients send.
fn count_bytes(listener: UnixListener, daemon: PathBuf) -> Arc<AtomicUsize> {
    let sent = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&sent);
    thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, _) = listener.accept()?;
            let server = UnixStream::connect(&daemon)?;
            relay(server.try_clone()?, client.try_clone()?, Arc::default());
            relay(client, server, Arc::clone(&counter));
        }
    });
    sent
}

fn relay(mut from: UnixStream, mut to: UnixStream, counter: Arc<AtomicUsize>) {
    thread::spawn(move || -> io::Result<()> {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            counter.fetch_add(length, Ordering::Relaxed);
            to.write_all(&buffer[..length])?;
        }
        to.shutdown(Shutdown::Write)
    });
}
