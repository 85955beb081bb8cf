//! `init HOST...`, `node add` and `upgrade`: passes their flags to `shoal_setup`.
use super::{registry::INTERRUPTED, swarm};
use crate::{
    args::{FirstInit, InstallFlags, NodeAdd, Upgrade},
    client::Client,
    error::{CliError, CliResult},
    terminal::RawMode,
};
use futures_util::future::LocalBoxFuture;
use serde_json::Value;
use shoal_setup::{Api, Joining, Options, Problem, Role, SetupError};
use std::{io::stdin, thread, time::Duration};
use tokio::{signal::ctrl_c, sync::oneshot};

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
    run(Box::pin(shoal_setup::init(&options, &joining, args.managers, &request))).await
}

pub(crate) async fn add(client: &Client, args: NodeAdd) -> CliResult<()> {
    let options = options(args.hosts, args.install, args.ignore_findings);
    let addresses = swarm::addresses(&args.addresses);
    let joining = Joining { addresses, open_firewall: args.open_firewall };
    let role = if args.role == "manager" { Role::Manager } else { Role::Worker };
    run(Box::pin(shoal_setup::add(&options, &joining, role, client))).await
}

pub(crate) async fn upgrade(client: &Client, args: Upgrade) -> CliResult<()> {
    let options = options(args.hosts, args.install, args.ignore_findings);
    run(Box::pin(shoal_setup::upgrade(&options, client))).await
}

fn options(hosts: Vec<String>, install: InstallFlags, ignore_findings: bool) -> Options {
    Options {
        hosts,
        packages: install.package,
        timeout: install.timeout.unwrap_or(DEFAULT_TIMEOUT),
        ignore_findings,
        report: |line| println!("{line}"),
        ask_password,
    }
}

/// Ctrl-C drops the command, which restores the terminal's echo during a prompt.
async fn run(command: LocalBoxFuture<'_, Result<(), SetupError>>) -> CliResult<()> {
    tokio::select! {
        biased;
        _ = ctrl_c() => Err(CliError::Silent(INTERRUPTED)),
        result = command => result.map_err(fail),
    }
}

fn ask_password(prompt: String) -> LocalBoxFuture<'static, Option<String>> {
    Box::pin(async move {
        // This fails unless standard input is a terminal.
        let hidden = RawMode::without_echo().ok()?;
        eprint!("{prompt}");
        let (sender, receiver) = oneshot::channel();
        // The read cannot be cancelled, and a blocking task would delay the exit.
        thread::spawn(move || {
            let _ = sender.send(stdin().lines().next().and_then(Result::ok));
        });
        let line: Option<String> = receiver.await.ok().flatten();
        drop(hidden);
        eprintln!();
        line.filter(|line| !line.is_empty())
    })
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
