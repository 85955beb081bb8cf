//! pgbench's prepared selects. The CPU time is the whole machine's, including client and server.

use super::haproxy::{self, CHECKED, Client};
use crate::{kernel::counters::with_cpu_seconds, report::Row, servers::compare};
use anyhow::Context as _;
use shoal_tests::{Outcome, Postgres, patiently, wait_for};
use std::{env, net::Ipv4Addr, path::PathBuf};

const AIM: f64 = 1.3;
/// pgbench counts the time to connect, which must be a small part of this.
const SECONDS: u32 = 5;
const STATUS_SERVER: &str = "touch /www/primary; httpd -f -p 8008 -h /www";

pub(super) fn row(quick: bool) -> anyhow::Result<Row> {
    let root = PathBuf::from(env::var_os("SHOAL_POSTGRES").context("SHOAL_POSTGRES is not set")?);
    let cluster = haproxy::cluster()?;
    let postgres = Postgres::new(&cluster, &root)?;
    postgres.create(CHECKED)?;
    let servers = cluster.wait_for_tasks("db", 1, patiently())?;
    cluster
        .node(1)
        .docker(&["exec", "-d", &servers[0].container, "sh", "-c", STATUS_SERVER])?
        .ok()?;
    postgres.fill(1)?;
    let client = haproxy::client(&cluster, &servers, 5432)?;
    for target in client.targets {
        wait_for("the database", patiently(), || rate(&postgres, &client, target))?;
    }
    let what = "PostgreSQL queries for a second of CPU time / HAProxy".to_owned();
    compare(what, "1/s", AIM, if quick { 1 } else { 7 }, |vip_first| {
        let mut rates = [0.0; 2];
        for side in if vip_first { [0, 1] } else { [1, 0] } {
            rates[side] = rate(&postgres, &client, client.targets[side])?;
        }
        Ok(rates)
    })
}

fn rate(postgres: &Postgres<'_>, client: &Client, target: Ipv4Addr) -> anyhow::Result<f64> {
    let mut pgbench = client.task.command(postgres.program("pgbench"))?;
    pgbench.env("PGUSER", "postgres");
    pgbench.args(format!("-h {target} -n -S -M prepared -c8 -T{SECONDS}").split(' '));
    let (report, spent) = with_cpu_seconds(|| Outcome::of(&mut pgbench)?.ok())?;
    let count = report.lines().find_map(|line| line.split("actually processed: ").nth(1));
    Ok(count.context("pgbench names no count")?.parse::<f64>()? / spent)
}
