//! Moves of volumes, compared with rsync over ssh between the same two nodes.

use crate::report::{Aim, Row, median};
use anyhow::{Context as _, ensure};
use shoal_tests::{Cluster, Postgres, patiently, provided, wait_for, web_image};
use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    thread::{self, sleep},
    time::{Duration, Instant},
};

/// pgbench's scale for tables of 1 GB.
const SCALE: u32 = 68;
/// Pause before each measurement, in which the last one's deletions end and the load begins.
const REST: Duration = Duration::from_secs(5);
/// Time between two attempts to open a session, and for each.
const PROBE: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(100)];

pub(super) fn rows(runs: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = Cluster::builder().nodes(2).clients(1).swarm().start()?;
    cluster.load_image(&web_image()?)?;
    let pair = Pair(&cluster);
    pair.start_sshd()?;
    let large = "for n in 1 2; do head -c 1000000000 /dev/urandom >$n; done";
    let small = "for n in $(seq 100); do mkdir $n; head -c 2000000 /dev/urandom | split -a3 -b2000 - $n/; done";
    let rows = vec![
        row(
            "first copy of 2 GB (peer: rsync over ssh)",
            0.7,
            pair.first_copy("large", large, runs)?,
        )?,
        row("the same of 100,000 files of 2 kB", 1.0, pair.first_copy("small", small, runs)?)?,
        row(
            "PostgreSQL of 1 GB under writes, time without service (peer: stop, rsync, start)",
            0.25,
            pair.database(runs)?,
        )?,
    ];
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(rows)
}

/// Seconds of Shoal's runs, and of the peer's.
type Times = (Vec<f64>, Vec<f64>);

fn row(what: &str, most: f64, (ours, peer): Times) -> anyhow::Result<Row> {
    let aim = Aim::RatioAtMost { peer: median(peer)?, most };
    Ok(Row { what: what.to_owned(), unit: "s", ours: median(ours)?, aim })
}

/// Shoal moves from the first node to the second, and rsync back.
struct Pair<'a>(&'a Cluster);

impl Pair<'_> {
    fn on(&self, node: usize, script: &str) -> anyhow::Result<()> {
        self.0.node(node).shell(script)?.ok().map(drop)
    }

    fn start_sshd(&self) -> anyhow::Result<()> {
        let sshd = provided("SHOAL_SSHD", "rsync over ssh").context("there is no sshd")?;
        self.on(
            0,
            &format!(
                "ssh-keygen -q -t ed25519 -N '' -f key; mkdir -p /run/sshd
             (grep -v ^sshd: /etc/passwd; echo sshd:x:65534:65534::/run/sshd:/bin/false) |
                 sed 's,^root:.*,root:*:0:0::/:/bin/sh,' >passwd; mount --bind passwd /etc/passwd
             mount --bind {0}/usr/lib/openssh /usr/lib/openssh
             {0}/usr/sbin/sshd -f /dev/null -h $PWD/key -oAuthorizedKeysFile=$PWD/key.pub \
                 -oStrictModes=no -oPidFile=none",
                sshd.display()
            ),
        )
    }

    /// Like a move, it ends with the copy on the disk.
    fn rsync_back(&self, volume: &str) -> anyhow::Result<()> {
        let (root, to) = (self.0.node(0).data_root().display().to_string(), self.0.node(0).addr());
        self.on(1, &format!(
            "rsync -aHAX --numeric-ids -e 'ssh -F none -i {root}/key -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null' \
             volumes/{volume}/_data/ {to}:{root}/volumes/{volume}/_data/; sync -f {root}"
        ))
    }

    /// Removes the old copy, so that each copy is a first one.
    fn tidy(&self, then: &str) -> anyhow::Result<()> {
        self.on(0, &format!("shoal volume prune --old -f; {then}; sync")).map(|()| sleep(REST))
    }

    fn first_copy(&self, volume: &str, fill: &str, runs: usize) -> anyhow::Result<Times> {
        let (create, mut times) = (format!("shoal volume create {volume}"), Times::default());
        self.tidy(&format!("{create}; cd volumes/{volume}/_data; {fill}"))?;
        for _ in 0..runs {
            let began = Instant::now();
            self.on(0, &format!("shoal volume move {volume} node2"))?;
            times.0.push(began.elapsed().as_secs_f64());
            self.tidy(&create)?;
            let began = Instant::now();
            self.rsync_back(volume)?;
            times.1.push(began.elapsed().as_secs_f64());
            self.on(0, &format!("shoal volume use {volume} node1"))
                .and_then(|()| self.tidy(":"))?;
        }
        Ok(times)
    }

    fn database(&self, runs: usize) -> anyhow::Result<Times> {
        let root =
            provided("SHOAL_POSTGRES", "a real database").context("there is no PostgreSQL")?;
        let (postgres, mut times) = (Postgres::new(self.0, &root)?, Times::default());
        self.tidy("shoal volume create rows")?;
        postgres.create("").and_then(|()| postgres.fill(SCALE))?;
        let by_hand = || {
            self.on(0, "shoal service scale -d db=0")?;
            self.on(1, "shoal wait $(shoal ps -q) || true")?;
            self.rsync_back("rows")?;
            self.on(0, "shoal volume use rows node1; shoal service scale -d db=1")
        };
        postgres.under_writes(|| {
            (0..runs).try_for_each(|_| {
                self.tidy(":")?;
                times.0.push(self.outage(|| self.on(0, "shoal volume move rows node2"))?);
                self.tidy("shoal volume create rows")?;
                self.outage(by_hand).map(|time| times.1.push(time))
            })
        })?;
        Ok(times)
    }

    /// The longest time in which the database opens no session, seconds.
    fn outage(&self, act: impl FnOnce() -> anyhow::Result<()> + Send) -> anyhow::Result<f64> {
        let server = SocketAddr::new(self.0.node(0).addr(), 5432);
        let probe = || self.0.client(0).in_network(|| open_session(server))?;
        wait_for("the database", patiently(), probe)?;
        thread::scope(|scope| {
            let (acting, mut last, mut longest) =
                (scope.spawn(act), Instant::now(), Duration::ZERO);
            loop {
                let is_done = acting.is_finished();
                if probe().is_ok() {
                    (longest, last) = (longest.max(last.elapsed()), Instant::now());
                    if is_done {
                        return acting
                            .join()
                            .ok()
                            .context("it has panicked")?
                            .map(|()| longest.as_secs_f64());
                    }
                }
                ensure!(last.elapsed() < patiently() * 3, "the database does not return");
                sleep(PROBE[0]);
            }
        })
    }
}

/// Sends PostgreSQL's startup message. A server that starts or stops answers with an error.
fn open_session(server: SocketAddr) -> anyhow::Result<()> {
    let (mut stream, mut kind) = (TcpStream::connect_timeout(&server, PROBE[1])?, [0]);
    stream.set_read_timeout(Some(PROBE[1]))?;
    stream.write_all(b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0")?;
    stream.read_exact(&mut kind)?;
    ensure!(kind == *b"R", "it refuses");
    Ok(())
}
