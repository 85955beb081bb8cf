//! Debian's PostgreSQL as the service `db` with the volume `rows`, and its clients outside the cluster.

use crate::{Cluster, Outcome, WEB_IMAGE, patiently, wait_for};
use anyhow::{Context as _, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::mpsc::{TryRecvError, channel},
    thread,
};

/// Starts the server that is mounted at `/pg`, with this machine's libraries. `WAL` may name another
/// directory for its log.
const SERVER: &str = r#"set -e; bin=$(echo /pg/usr/lib/postgresql/*/bin)
    echo postgres:x:999:999::/:/bin/sh >>/etc/passwd; chown 999 /data $WAL
    as="/usr/bin/setpriv --reuid=999 --regid=999 --clear-groups"
    if [ ! -e /data/db ]; then
        $as $bin/initdb -D /data/db ${WAL:+-X $WAL/log} --no-sync -A trust >/dev/null
        echo host all all all trust >>/data/db/pg_hba.conf
    fi
    exec $as $bin/postgres -D /data/db -h '*' -k '' -c jit=off"#;

/// The database. Its clients connect to the first node, unless another is chosen.
pub struct Postgres<'a> {
    cluster: &'a Cluster,
    root: &'a Path,
    programs: PathBuf,
    entrance: usize,
}

impl<'a> Postgres<'a> {
    /// The script that starts a server with its data below this directory.
    pub fn script(directory: &str) -> String {
        SERVER.replace("/data", directory)
    }

    /// `root` has the unpacked packages.
    pub fn new(cluster: &'a Cluster, root: &'a Path) -> anyhow::Result<Self> {
        let version =
            fs::read_dir(root.join("usr/lib/postgresql"))?.next().context("no version")?;
        Ok(Postgres { cluster, root, programs: version?.path().join("bin"), entrance: 0 })
    }

    /// Lets the clients, and Docker's client, connect to this node.
    pub fn through(self, entrance: usize) -> Self {
        Postgres { entrance, ..self }
    }

    /// Returns the path of one of its programs.
    pub fn program(&self, name: &str) -> PathBuf {
        self.programs.join(name)
    }

    /// Creates the service, with further flags.
    pub fn create(&self, flags: &str) -> anyhow::Result<()> {
        let libraries =
            ["/usr", "/lib", "/lib64"].map(Path::new).into_iter().filter(|path| path.exists());
        let binds = libraries.map(|path| (path, path)).chain([(self.root, Path::new("/pg"))]);
        let bind = |(from, to): (&Path, &Path)| {
            format!("--mount=type=bind,src={},dst={},ro", from.display(), to.display())
        };
        let fixed = "service create -d --name db -p 5432:5432 --mount src=rows,dst=/data \
                     --stop-signal SIGINT --restart-delay 1s";
        let mut docker = self.cluster.node(self.entrance).docker_command();
        docker.args(fixed.split(' ')).args(flags.split_whitespace()).args(binds.map(bind));
        Outcome::of(docker.args([WEB_IMAGE, "/bin/sh", "-c", SERVER]))?.ok().map(drop)
    }

    fn client(&self, name: &str, seconds: u32, args: &[&str]) -> anyhow::Result<Outcome> {
        let mut command = self.cluster.client(0).command("timeout");
        command
            .env("PGHOST", self.cluster.node(self.entrance).addr().to_string())
            .env("PGUSER", "postgres");
        command.env("PGCONNECT_TIMEOUT", "2").arg(seconds.to_string());
        Outcome::of(command.arg(self.program(name)).args(args))
    }

    /// Waits until it answers a query for a number.
    pub fn number(&self, query: &str) -> anyhow::Result<i64> {
        wait_for("the database", patiently() * 3, || {
            Ok(self.client("psql", 20, &["-Atqc", query])?.ok()?.parse()?)
        })
    }

    /// Makes pgbench's tables, 15 MB for each unit of `scale`.
    pub fn fill(&self, scale: u32) -> anyhow::Result<()> {
        self.number("select 1")?;
        self.client("pgbench", 600, &["-iq", "-s", &scale.to_string()])?.ok().map(drop)
    }

    /// Runs pgbench with four clients, and returns its transactions a second.
    pub fn rate(&self, seconds: u32) -> anyhow::Result<f64> {
        self.number("select 1")?;
        let report =
            self.client("pgbench", seconds + 60, &["-n", "-c4", &format!("-T{seconds}")])?.ok()?;
        let rate = report.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
        Ok(rate.context("pgbench names no rate")?.parse()?)
    }

    /// Does something under pgbench's writes, and checks that all acknowledged ones are there. Also
    /// returns their number.
    pub fn under_writes<T>(
        &self,
        act: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<(T, i64)> {
        let (acting, ended) = channel::<()>();
        let write = move || {
            let count = || self.number("select count(*) from pgbench_history");
            let (mut stored, mut all) = (count()?, 0);
            while ended.try_recv() == Err(TryRecvError::Empty) {
                let report = self.client("pgbench", 20, &["-n", "-c2", "-R200", "-T3"])?.stdout;
                let done = report.lines().find_map(|line| line.split_once("actually processed: "));
                let acknowledged: i64 = done.map_or(Ok(0), |(_, count)| count.parse())?;
                let before = std::mem::replace(&mut stored, count()?);
                ensure!(
                    stored - before >= acknowledged,
                    "{} of {acknowledged} are there",
                    stored - before
                );
                all += acknowledged;
            }
            let balance = "select (select sum(abalance) from pgbench_accounts) - sum(delta) from pgbench_history";
            ensure!(self.number(balance)? == 0, "the accounts do not agree with their history");
            Ok(all)
        };
        thread::scope(|scope| {
            let (writer, acting) = (scope.spawn(write), acting);
            let outcome = act();
            drop(acting);
            Ok((outcome?, writer.join().ok().context("the writer has panicked")??))
        })
    }
}
