//! `init HOST...`, `node add` and `upgrade`: passes their flags to `shoal_setup`.
use super::swarm;
use crate::{
    args::{FirstInit, InstallFlags, NodeAdd, Upgrade},
    client::Client,
    error::{CliError, CliResult},
};
use futures_util::future::LocalBoxFuture;
use serde_json::Value;
use shoal_setup::{Api, Joining, Options, Problem, Role, SetupError};
use std::time::Duration;

/// As long as systemd waits for the daemon to start.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) async fn init(args: FirstInit) -> CliResult<()> {
    if args.swarm.force_new_cluster {
        return Err(CliError::usage("--force-new-cluster takes no hosts: run it on the manager"));
    }
    let options = options(args.hosts, args.install, args.ignore_findings);
    let addresses = swarm::addresses(&args.swarm.addresses);
    let joining = Joining { addresses, open_firewall: args.open_firewall };
    let request = swarm::init_request(args.swarm)?;
    Box::pin(shoal_setup::init(&options, &joining, args.managers, &request)).await.map_err(fail)
}

pub(crate) async fn add(client: &Client, args: NodeAdd) -> CliResult<()> {
    let options = options(args.hosts, args.install, args.ignore_findings);
    let addresses = swarm::addresses(&args.addresses);
    let joining = Joining { addresses, open_firewall: args.open_firewall };
    let role = if args.role == "manager" { Role::Manager } else { Role::Worker };
    Box::pin(shoal_setup::add(&options, &joining, role, client)).await.map_err(fail)
}

pub(crate) async fn upgrade(client: &Client, args: Upgrade) -> CliResult<()> {
    let options = options(args.hosts, args.install, args.ignore_findings);
    Box::pin(shoal_setup::upgrade(&options, client)).await.map_err(fail)
}

fn options(hosts: Vec<String>, install: InstallFlags, ignore_findings: bool) -> Options {
    Options {
        hosts,
        packages: install.package,
        timeout: install.timeout.unwrap_or(DEFAULT_TIMEOUT),
        ignore_findings,
        report: |line| println!("{line}"),
    }
}

/// Prints line by line, because one long message about many hosts would be shortened.
fn fail(error: SetupError) -> CliError {
    for line in error.to_string().lines() {
        eprintln!("{line}");
    }
    CliError::Silent(1)
}

impl Api for Client {
    fn url(&self) -> &str {
        self.host()
    }

    fn read<'a>(&'a self, path: &'a str) -> LocalBoxFuture<'a, Result<Value, Problem>> {
        Box::pin(async move {
            self.get::<Value>(path).await.map_err(|error| Problem::Api(error.to_string()))
        })
    }
}
