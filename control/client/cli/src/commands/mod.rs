//! One file per kind of object.
mod address;
mod alert;
mod archive;
mod attach;
mod audit;
mod backup;
mod backups;
mod balancer;
mod ban;
mod build;
mod bundle;
mod ca;
mod commit;
mod container;
mod container_spec;
mod context;
mod copy;
mod create;
mod current_volumes;
mod dependency;
mod dial;
mod disk;
mod ended_logs;
mod events;
mod exec;
mod explain;
mod file_ids;
mod first_use;
mod flows;
mod guests;
mod history;
mod http;
mod image;
mod inspect;
mod life;
mod log_level;
mod messages;
mod metrics;
mod migrate;
mod network;
mod network_spec;
mod node;
mod overlay;
mod pin;
mod policy;
mod pretty;
mod processes;
mod progress;
mod prune;
mod published;
mod references;
mod registry;
mod requests;
mod run;
mod save;
mod send;
mod service;
mod service_logs;
mod service_spec;
mod setup;
mod stack;
mod start;
mod stats;
mod status;
mod support_bundle;
mod swarm;
mod system;
mod takeover;
mod task;
mod token;
mod top;
mod transfer_progress;
mod update;
mod upload;
mod values;
mod volume;
mod volume_backup;
mod volume_convert;
mod volume_copies;
mod volume_move;
mod volume_recover;

pub(crate) use top::Order;

use crate::{
    args::{Command, Connection, ContainerAction, ContainerCommand, Status, SystemCommand},
    client::Client,
    error::{CliError, CliResult},
    settings::Settings,
    text,
};
use futures_util::{StreamExt, stream};
use life::Removal;
use serde_json::{Value, json};
use shoal_common::DetachKeys;
use shoal_model::DependencyKind;
use std::collections::{BTreeMap, HashMap};

/// What flags are parsed to, or the reason why they are invalid.
type Parsed<T> = Result<T, String>;

/// Requests about several objects that run at the same time (Docker's).
const PARALLEL: usize = 50;

/// Runs a command and returns its exit code.
pub(crate) async fn run(
    connection: Connection,
    command: Command,
    version: &'static str,
) -> CliResult<u8> {
    if connection.host.is_some() && connection.context.is_some() {
        let text = "conflicting options: cannot specify both --host and --context";
        return Err(CliError::usage(text));
    }
    let settings = Settings::read(connection.config.clone());
    let command = match command {
        // Without a client, since the context in use may be missing.
        Command::Context(command) => {
            return context::run(&connection, settings, command).map(|()| 0);
        }
        Command::Connect { file, no_dns } => {
            return guests::connect(&file, !no_dns).await.map(|()| 0);
        }
        Command::Init(init) if !init.hosts.is_empty() => {
            return setup::init(*init).await.map(|()| 0);
        }
        Command::Status(Status { explain: Some(fault), .. }) => {
            status::explain(fault);
            return Ok(0);
        }
        command => command,
    };
    let client = &Client::new(&connection, settings, version)?;
    match command {
        Command::Version(shown) => {
            system::version(&client.accepting_old_daemons(), shown.format.as_deref()).await?
        }
        Command::Info(shown) => system::info(client, shown.format.as_deref()).await?,
        Command::Swarm(command) => swarm::run(client, command).await?,
        Command::Node(command) => node::run(client, command).await?,
        Command::Service(command) => service::run(client, *command).await?,
        Command::Stack(command) => stack::run(client, command).await?,
        Command::Compose(args) => return Box::pin(stack::compose::run(client, *args)).await,
        Command::Network(command) => network::run(client, command).await?,
        Command::Volume(command) => volume::run(client, command).await?,
        Command::Secret(command) => {
            dependency::run(client, DependencyKind::Secret, command).await?
        }
        Command::Config(command) => {
            dependency::run(client, DependencyKind::Config, command).await?
        }
        Command::Container(command) => return on_container(client, *command).await,
        Command::ContainerAction(action) => return act(client, *action).await,
        Command::Image(command) => image::run(client, *command).await?,
        Command::ImageAction(action) => image::act(client, *action).await?,
        // They were handled above.
        Command::Context(_) | Command::Connect { .. } => {}
        Command::System(command) => system(client, command).await?,
        Command::Ps(list) => container::list(client, list).await?,
        Command::Images(list) => image::ls(client, list).await?,
        Command::Rmi(remove) => image::remove(client, remove).await?,
        Command::Events(events) => events::run(client, events).await?,
        Command::Search(search) => registry::search(client, search).await?,
        Command::Login(login) => registry::login(client, login).await?,
        Command::Logout(logout) => registry::logout(client, &logout)?,
        Command::Flows(flows) => flows::run(client, flows).await?,
        Command::Lb(command) => balancer::run(client, command).await?,
        Command::Http(command) => http::run(client, *command).await?,
        Command::Backup(command) => backups::run(client, command).await?,
        Command::Alert(command) => alert::run(client, command).await?,
        Command::Address(command) => address::run(client, command).await?,
        Command::Token(command) => token::run(client, command).await?,
        Command::LogLevel { filter, reset } => log_level::run(client, filter, reset).await?,
        Command::Metrics(command) => metrics::run(client, command).await?,
        Command::SupportBundle(args) => support_bundle::run(client, args).await?,
        Command::Audit(args) => audit::run(client, args).await?,
        Command::Ban(args) => ban::ban(client, args).await?,
        Command::Unban(args) => ban::unban(client, args).await?,
        Command::Policy(command) => policy::run(client, command).await?,
        Command::Overlay(command) => overlay::run(client, command).await?,
        Command::Top(top) if top.words.is_empty() => top::run(client, top).await?,
        Command::Top(top) => processes::run(client, &top.words).await?,
        Command::Migrate(args) => migrate::run(client, args).await?,
        Command::Bundle(command) => bundle::run(client, command).await?,
        Command::Deploy(args) => bundle::deploy(client, args).await?,
        Command::Inspect(names) => inspect::any(client, names).await?,
        Command::Init(init) => first_use::init(client, *init).await?,
        Command::Join(join) => first_use::join(client, *join).await?,
        Command::Upgrade(args) => setup::upgrade(&client.accepting_old_daemons(), *args).await?,
        Command::Status(args) => status::run(client, args).await?,
    }
    Ok(0)
}

async fn on_container(client: &Client, command: ContainerCommand) -> CliResult<u8> {
    match command {
        ContainerCommand::Action(action) => return act(client, action).await,
        ContainerCommand::Inspect { containers, shown, size } => {
            let size = if size { "?size=1" } else { "" };
            let path = |name: &str| format!("/containers/{}/json{size}", text::escape(name));
            inspect::several(client, &containers, shown.format.as_deref(), path).await?;
        }
        ContainerCommand::Ls(list) => container::list(client, list).await?,
        ContainerCommand::Prune(prune) => prune::containers(client, &prune).await?,
        ContainerCommand::Top { words } => processes::run(client, &words).await?,
    }
    Ok(0)
}

async fn act(client: &Client, action: ContainerAction) -> CliResult<u8> {
    match action {
        ContainerAction::Attach(attach) => return attach::run(client, attach).await,
        ContainerAction::Commit(commit) => commit::run(client, commit).await?,
        ContainerAction::Cp(copy) => copy::run(client, copy).await?,
        ContainerAction::Create(create) => create::run(client, &create).await?,
        ContainerAction::Diff { container } => container::diff(client, &container).await?,
        ContainerAction::Exec(exec) => return exec::run(client, exec).await,
        ContainerAction::Export { container, output } => {
            save::export(client, &container, output.as_deref()).await?;
        }
        ContainerAction::Kill { containers, signal } => {
            life::kill(client, &containers, signal.as_deref()).await?;
        }
        ContainerAction::Logs(logs) => container::logs(client, logs).await?,
        ContainerAction::Pause { containers } => life::act(client, &containers, "pause").await?,
        ContainerAction::Port { container, port } => {
            container::port(client, &container, port.as_deref()).await?;
        }
        ContainerAction::Rename { container, name } => {
            life::rename(client, &container, &name).await?;
        }
        ContainerAction::Restart(stop) => life::stop(client, &stop, "restart").await?,
        ContainerAction::Rm { containers, force, link, volumes } => {
            life::remove(client, &containers, Removal { force, link, volumes }).await?;
        }
        ContainerAction::Run(run) => return run::run(client, *run).await,
        ContainerAction::Start(start) => return start::run(client, start).await,
        ContainerAction::Stats(stats) => stats::run(client, stats).await?,
        ContainerAction::Stop(stop) => life::stop(client, &stop, "stop").await?,
        ContainerAction::Unpause { containers } => {
            life::act(client, &containers, "unpause").await?;
        }
        ContainerAction::Update { containers, resources } => {
            update::run(client, &containers, &resources).await?;
        }
        ContainerAction::Wait { containers } => life::wait(client, &containers).await?,
    }
    Ok(0)
}

async fn system(client: &Client, command: SystemCommand) -> CliResult<()> {
    match command {
        SystemCommand::Df { format, verbose } => {
            disk::run(client, format.as_deref(), verbose).await
        }
        SystemCommand::DialStdio => dial::run(client).await,
        SystemCommand::Events(events) => events::run(client, events).await,
        SystemCommand::Info(shown) => system::info(client, shown.format.as_deref()).await,
        SystemCommand::Prune(prune) => prune::system(client, &prune).await,
    }
}

/// `key=value` filters as a query parameter, `filters=…`; empty without filters.
fn filters(given: &[String]) -> CliResult<String> {
    let mut map: BTreeMap<&str, BTreeMap<&str, bool>> = BTreeMap::new();
    for filter in given {
        let (key, value) = filter.split_once('=').ok_or_else(|| {
            CliError::usage(format!("invalid argument {filter:?} for \"-f, --filter\" flag: bad format of filter (expected name=value)"))
        })?;
        map.entry(key.trim()).or_default().insert(value.trim(), true);
    }
    Ok(if map.is_empty() { String::new() } else { query(&json!(map)) })
}

fn query(filters: &Value) -> String {
    format!("filters={}", text::escape(&filters.to_string()))
}

/// `key=value` or `key` pairs.
fn pairs(given: &[String]) -> HashMap<String, String> {
    given
        .iter()
        .map(|p| p.split_once('=').unwrap_or((p, "")))
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .collect()
}

/// Asks on the terminal. Only a yes confirms.
fn confirmed(question: &str) -> bool {
    print!("{question} [y/N] ");
    // The question has no line end, so it would stay in the buffer.
    let _ = std::io::Write::flush(&mut std::io::stdout());
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    read.is_ok() && answer.trim().eq_ignore_ascii_case("y")
}

/// Asks before one of Shoal's own changes, unless `force` is given. Docker's prunes succeed without
/// consent, but a script that recovers a volume must learn that nothing has happened.
fn require_consent(force: bool, warning: &str) -> CliResult<()> {
    if force || confirmed(&format!("WARNING! {warning}\nAre you sure you want to continue?")) {
        return Ok(());
    }
    Err(CliError::usage("nothing was changed: confirm, or add --force"))
}

/// Like [`each`], for up to [`PARALLEL`] objects at the same time. Prints the name of each object
/// that `act` succeeded for, in their order.
async fn together(names: &[String], act: impl AsyncFn(&str) -> CliResult<()>) -> CliResult<()> {
    let act = &act;
    let results = stream::iter(names).map(|name| async move { (name, act(name.as_str()).await) });
    let mut results = results.buffered(PARALLEL);
    let mut code = 0;
    while let Some((name, result)) = results.next().await {
        match result {
            Ok(()) => println!("{name}"),
            Err(e) => {
                if !e.is_silent() {
                    eprintln!("{e}");
                }
                code = code.max(e.code());
            }
        }
    }
    if code == 0 { Ok(()) } else { Err(CliError::Silent(code)) }
}

/// `--format`, else the format that the client's settings have for this list.
fn format_of<'a>(client: &'a Client, given: &'a Option<String>, key: &str) -> Option<&'a str> {
    given.as_deref().or(client.settings().text(key))
}

/// The keys that detach from a terminal: those of the flag, else those of the settings, else
/// Docker's.
fn detach_keys(client: &Client, given: &Option<String>) -> CliResult<DetachKeys> {
    let keys = DetachKeys::parse(format_of(client, given, "detachKeys"));
    keys.map_err(CliError::usage)
}

/// Calls `act` for each object. Continues after an error, and fails at the end.
async fn each<'a>(
    names: &'a [String],
    mut act: impl AsyncFnMut(&'a str) -> CliResult<()>,
) -> CliResult<()> {
    let mut failed = None;
    for name in names {
        if let Err(e) = act(name).await {
            eprintln!("{e}");
            failed = Some(CliError::Silent(e.code()));
        }
    }
    failed.map_or(Ok(()), Err)
}
