//! Redis, PostgreSQL and nginx, with their usual benchmarks as clients on another node. A turn fails
//! if one of its requests does.

use super::{
    comparison::{Client, Least, Turn, Workload},
    sides::{Kind, Side},
};
use crate::control;
use anyhow::{Context as _, ensure};
use shoal_tests::{Outcome, Postgres, in_network_of, patiently, start_logging, wait_for};
use std::{env, ffi::OsStr, fs, net::TcpStream, path::PathBuf};

const CLIENTS: [usize; 2] = [1, 32];
const ANSWERS_KB: [usize; 3] = [1, 16, 256];
/// Time of one side in a run with a database.
const RUN_SECONDS: f64 = 0.75;
/// Requests of the turn that finds the first rate, and the least of any turn.
const MIN_REQUESTS: usize = 640;

/// Makes one turn of so many clients, with so many requests in all.
type Benchmark = fn(&Side, usize, usize) -> anyhow::Result<Turn>;
type Server = fn(&Side) -> anyhow::Result<()>;

pub(super) fn workloads() -> Vec<Workload> {
    let (mut all, units) = (Vec::new(), ["1/s", "µs"]);
    let databases: [(_, Server, Benchmark); 2] =
        [("redis", redis, gets), ("postgres", postgres, selects)];
    for (name, serve, benchmark) in databases {
        for clients in CLIENTS {
            // In shorter turns many clients would spend much of the time on their connections.
            let (turns, of_vxlan, of_engine) = match clients {
                1 => (3, 0.8, Least::Ratio(4.0 / 3.0)),
                _ => (1, 0.7, Least::WithinSpread),
            };
            let client: Client = Box::new(move |side, expected| {
                let requests = expected.unwrap_or(0.0) * RUN_SECONDS / turns as f64;
                benchmark(side, clients, MIN_REQUESTS.max(requests as usize))
            });
            let aims = vec![(Kind::Vxlan, Least::Ratio(of_vxlan)), (Kind::Engine, of_engine)];
            let name = format!("{name}-{clients}");
            all.push(Workload { name, units, serve, client, needs_rate: true, turns, aims });
        }
    }
    for size in ANSWERS_KB {
        all.extend(CLIENTS.map(|clients| Workload {
            name: format!("nginx-{size}k-{clients}"),
            units,
            serve: nginx,
            client: Box::new(move |side, _| wrk(side, clients, size)),
            needs_rate: false,
            turns: 1,
            aims: vec![(Kind::Engine, Least::WithinSpread)],
        }));
    }
    all
}

/// Runs a script in the servers' container, in an empty directory in memory, with a path as `$0`. Waits
/// until the port is open.
fn serve(side: &Side, port: u16, script: &str, path: PathBuf) -> anyhow::Result<()> {
    let directory = side.cluster.directory().join(format!("server-{port}"));
    let log = directory.with_extension("log");
    fs::create_dir(&directory)?;
    let script = format!("mount -t tmpfs server \"$1\"; cd \"$1\"; {script}");
    start_logging(
        side.command(side.server, "sh").args(["-ec", &script]).args([path, directory]),
        &log,
    )?;
    let to = (side.path.to.ip(), port);
    let connect = || anyhow::Ok(in_network_of(side.path.from, || TcpStream::connect(to))??);
    let connected = wait_for("the server", patiently(), connect);
    connected.map(drop).with_context(|| fs::read_to_string(log).unwrap_or_default())
}

/// Runs a program in the clients' container.
fn output(side: &Side, program: impl AsRef<OsStr>, arguments: &str) -> anyhow::Result<String> {
    Outcome::of(side.command(side.path.from, program).args(arguments.split(' ')))?.ok()
}

fn word_after<'a>(text: &'a str, words: &str) -> anyhow::Result<&'a str> {
    let word = text.split_once(words).and_then(|(_, rest)| rest.split_whitespace().next());
    word.with_context(|| format!("nothing follows {words:?}: {text}"))
}

fn redis(side: &Side) -> anyhow::Result<()> {
    // Debian's redis-server is this link, in a package that would start it.
    let script = "ln -s \"$0\" redis-server; exec ./redis-server --save '' --protected-mode no";
    serve(side, 6379, script, "/usr/bin/redis-check-rdb".into())?;
    let set = format!("-h {} -t set -d 100 -c 1 -n 1", side.path.to.ip());
    output(side, "redis-benchmark", &set).map(drop)
}

fn gets(side: &Side, clients: usize, requests: usize) -> anyhow::Result<Turn> {
    let arguments = format!("-h {} -t get -c {clients} -n {requests} --csv", side.path.to.ip());
    let text = output(side, "redis-benchmark", &arguments)?.replace('"', "");
    let (names, values) = text.split_once('\n').unwrap_or_default();
    let column = |name: &str| {
        let found = names.split(',').zip(values.split(',')).find(|(found, _)| *found == name);
        anyhow::Ok(found.with_context(|| format!("no {name}: {text}"))?.1.parse::<f64>()?)
    };
    let p99_micros = Some(column("p99_latency_ms")? * 1e3);
    Ok(Turn { count: requests as f64, rate: column("rps")?, p99_micros })
}

fn postgres_root() -> anyhow::Result<PathBuf> {
    Ok(env::var_os("SHOAL_POSTGRES").context("SHOAL_POSTGRES is not set")?.into())
}

fn postgres(side: &Side) -> anyhow::Result<()> {
    // It refuses to run as root, and other users may not reach the directory of its programs. A server
    // that is killed would leave its shared memory in the machine's own namespace.
    let script = r#"mkdir root; mount --bind "$0" root; bin=$(echo root/usr/lib/postgresql/*/bin)
        as="unshare --ipc setpriv --reuid=65534 --regid=65534 --clear-groups"
        $as $bin/initdb -D db -U postgres --no-sync -A trust
        echo host all all all trust >>db/pg_hba.conf
        exec $as $bin/postgres -D db -h '*' -k '' -c jit=off -c autovacuum=off -c dynamic_shared_memory_type=sysv"#;
    serve(side, 5432, script, postgres_root()?)?;
    wait_for("the database", patiently(), || pgbench(side, "-i -I dtGvp")).map(drop)
}

fn pgbench(side: &Side, arguments: &str) -> anyhow::Result<String> {
    let program = Postgres::new(&side.cluster, &postgres_root()?)?.program("pgbench");
    output(
        side,
        program,
        &format!("-h {} -p 5432 -U postgres {arguments} postgres", side.path.to.ip()),
    )
}

fn selects(side: &Side, clients: usize, requests: usize) -> anyhow::Result<Turn> {
    let logs = tempfile::tempdir_in(side.cluster.directory())?;
    let (each, prefix) = (requests / clients, logs.path().join("log"));
    let text = pgbench(
        side,
        &format!("-S -n -c {clients} -t {each} -l --log-prefix {}", prefix.display()),
    )?;
    let log = fs::read_dir(logs.path())?.next().context("pgbench wrote no log")??;
    let log = fs::read_to_string(log.path())?;
    let times = log.lines().map(|line| line.split(' ').nth(2)?.parse::<f64>().ok());
    let times = times.collect::<Option<Vec<_>>>().context("a transaction has failed")?;
    Ok(Turn::of_times(times, word_after(&text, "tps = ")?.parse()?))
}

fn nginx(side: &Side) -> anyhow::Result<()> {
    let files = ANSWERS_KB.map(|size| format!("head -c {size}000 /dev/urandom >{size}k;")).concat();
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let paths = paths.map(|name| format!("{name}_temp_path temporary;")).concat();
    let script = format!(
        "{files} echo 'daemon off; master_process off; pid pid; error_log stderr; events {{}}
             http {{ access_log off; sendfile on; tcp_nopush on; keepalive_requests 1000000000; {paths}
                 server {{ listen 8088; root .; }} }}' >conf
         exec \"$0\" -e stderr -p \"$1\" -c conf"
    );
    serve(side, 8088, &script, control::directory()?.join("usr/sbin/nginx"))
}

/// A second is wrk's shortest time.
fn wrk(side: &Side, clients: usize, size: usize) -> anyhow::Result<Turn> {
    let url = format!("http://{}:8088/{size}k", side.path.to.ip());
    let text = output(side, "wrk", &format!("-t1 -c{clients} -d1 --latency {url}"))?;
    ensure!(!text.contains("Non-2xx") && !text.contains("Socket errors"), "{text}");
    let p99 = word_after(&text, " 99%")?;
    let p99_micros = [("us", 1.0), ("ms", 1e3), ("s", 1e6)]
        .into_iter()
        .find_map(|(unit, micros)| Some(p99.strip_suffix(unit)?.parse::<f64>().ok()? * micros));
    ensure!(p99_micros.is_some(), "no 99th percentile: {text}");
    let count = text.lines().find_map(|line| line.trim().split_once(" requests in"));
    let count = count.with_context(|| format!("no number of requests: {text}"))?.0.parse()?;
    Ok(Turn { count, rate: word_after(&text, "Requests/sec:")?.parse()?, p99_micros })
}
