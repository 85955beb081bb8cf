//! `compose`: the commands of Docker Compose, for the stack that has the project's name. Each one finds
//! the project's files, and then calls the code of a command on stacks, services or containers.
mod attached;
mod config;
mod down;
mod files;
mod images;
mod life;
mod logs;
mod one_off;
mod ps;
mod tasks;
mod up;
mod volumes;

use super::{Output, Project, facts, history, reading::AsCompose};
use crate::{
    args::{Compose, ComposeCommand, ComposeProject, Progress, StackFiles},
    client::Client,
    error::{CliError, CliResult},
};
use shoal_labels::RUN_OF;
use shoal_stack_plan::{LiveService, Spec as _};
use shoal_stackfile::{NAMESPACE, Need};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::signal::unix::{SignalKind, signal};

/// How long a command waits for a task to start or to stop, as `stack deploy` does by default.
const PATIENCE: Duration = Duration::from_secs(300);

/// Services by their names in the file, each after the services that it needs.
type Order = Vec<(String, Vec<Need>)>;

/// The project that a command is about.
struct Target<'a> {
    client: &'a Client,
    /// Its name, and that of its stack.
    name: String,
    files: StackFiles,
    /// `None` if only its name is given. All services of the stack then count as its own.
    project: Option<Project>,
    /// Without a project, the order that the last revision has.
    recorded: Order,
    output: Output,
    is_quiet: bool,
}

/// Returns the exit code.
pub(crate) async fn run(client: &Client, args: Compose) -> CliResult<u8> {
    let Compose { project, progress, dry_run, command } = args;
    if dry_run && !matches!(command, ComposeCommand::Up(_)) {
        return Err(CliError::usage("--dry-run works only with `shoal compose up`"));
    }
    let find = |named: &[String]| Target::find(client, &project, named, progress);
    let deployed = |named: &[String]| Target::deployed_as(client, &project, named, progress);
    let ordered = async |named: &[String]| deployed(named)?.with_recorded_order().await;
    match command {
        ComposeCommand::Build(args) => images::build(find(&args.services)?, args).await?,
        ComposeCommand::Config(args) => config::run(find(&[])?, &args)?,
        ComposeCommand::Cp(args) => tasks::copy(&deployed(&[])?, args).await?,
        ComposeCommand::Down(args) => down::run(&ordered(&args.services).await?, &args).await?,
        ComposeCommand::Exec(args) => return tasks::exec(&deployed(&[])?, args).await,
        ComposeCommand::Logs(args) => logs::run(&deployed(&args.services)?, args).await?,
        ComposeCommand::Ls => super::ls(client, None).await?,
        ComposeCommand::Ps(args) => ps::run(&deployed(&args.names)?, args).await?,
        ComposeCommand::Pull(args) => images::pull(&find(&args.services)?, &args).await?,
        ComposeCommand::Restart(args) => {
            life::restart(&ordered(&args.services).await?, &args).await?
        }
        ComposeCommand::Rm(args) => {
            down::remove_stopped(&ordered(&args.services).await?, &args).await?
        }
        ComposeCommand::Run(args) => return one_off::run(find(&args.words[..1])?, *args).await,
        ComposeCommand::Start { services } => {
            life::start(&ordered(&services).await?, &services).await?
        }
        ComposeCommand::Stop(args) => {
            life::stop(&ordered(&args.services).await?, &args.services, args.timeout).await?;
        }
        ComposeCommand::Up(args) => return up::run(find(&args.services)?, *args, dry_run).await,
        ComposeCommand::Version { short } => {
            let product = if short { "" } else { "Shoal version " };
            println!("{product}{}", client.program_version());
        }
    }
    Ok(0)
}

impl<'a> Target<'a> {
    /// The profiles of the `named` services become active.
    fn find(
        client: &'a Client,
        flags: &ComposeProject,
        named: &[String],
        progress: Option<Progress>,
    ) -> CliResult<Target<'a>> {
        Target::of(client, files::find(flags)?, named, progress)
    }

    /// For a command on what is deployed. As in Compose, `-p` without `-f` then reads no file, because
    /// the nearest one may belong to another project.
    fn deployed_as(
        client: &'a Client,
        flags: &ComposeProject,
        named: &[String],
        progress: Option<Progress>,
    ) -> CliResult<Target<'a>> {
        match &flags.project_name {
            Some(name) if flags.file.is_empty() => {
                Target::of(client, files::Found::only_name(name), named, progress)
            }
            _ => Target::find(client, flags, named, progress),
        }
    }

    fn of(
        client: &'a Client,
        found: files::Found,
        named: &[String],
        progress: Option<Progress>,
    ) -> CliResult<Target<'a>> {
        let is_quiet = progress == Some(Progress::Quiet);
        let output =
            if progress == Some(Progress::Plain) { Output::plain() } else { Output::new(is_quiet) };
        let given = found.name.as_deref();
        let options = AsCompose { directory: found.directory, named };
        let project = if found.files.compose_file.is_empty() {
            None
        } else {
            Some(Project::read_with(&found.files, given, Some(&options), &output)?)
        };
        let name = found.name.or_else(|| project.as_ref().map(Project::name));
        let name = name.ok_or_else(files::missing)?;
        files::check_name(&name)?;
        if let Some(known) = project.as_ref().map(Project::services)
            && let Some(unknown) = named.iter().find(|name| !known.contains(name))
        {
            return Err(no_such_service(unknown));
        }
        Ok(Target {
            client,
            name,
            files: found.files,
            project,
            recorded: Order::new(),
            output,
            is_quiet,
        })
    }

    /// A database has to stop after its clients, also without the file that says so.
    async fn with_recorded_order(mut self) -> CliResult<Target<'a>> {
        if self.project.is_none()
            && let Some(listed) = history::list(self.client, &self.name).await?
            && let Some(last) = listed.revisions.last()
        {
            let revision = history::fetch(self.client, &self.name, last.number).await?;
            let services = revision.content.services.into_iter();
            self.recorded = services.map(|service| (service.name, service.needs)).collect();
        }
        Ok(self)
    }

    fn project(&self) -> CliResult<&Project> {
        self.project.as_ref().ok_or_else(files::missing)
    }

    fn full_name(&self, key: &str) -> String {
        format!("{}_{key}", self.name)
    }

    /// A deployed service's name in the file. A job of `run` has that of its service.
    fn key_of<'s>(&self, service: &'s LiveService) -> &'s str {
        let name = service.spec.label(RUN_OF).unwrap_or(service.spec.name());
        let stack = service.spec.label(NAMESPACE).unwrap_or(&self.name);
        name.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(name)
    }

    /// The stack's services by their full names, including the jobs of `run`.
    async fn deployed(&self) -> CliResult<BTreeMap<String, LiveService>> {
        facts::services(self.client, &self.name).await
    }

    /// The `named` services, or else all of the active profiles, whether or not they are deployed.
    fn order(
        &self,
        named: &[String],
        deployed: &BTreeMap<String, LiveService>,
    ) -> CliResult<Order> {
        let mut order = match &self.project {
            Some(project) => project.needs()?,
            None => {
                let lasting = deployed.values().filter(|service| !is_run(service));
                with_recorded_needs(
                    lasting.map(|service| self.key_of(service)).collect(),
                    &self.recorded,
                )
            }
        };
        if let Some(name) = named.iter().find(|name| order.iter().all(|(key, _)| key != *name)) {
            return Err(no_such_service(name));
        }
        order.retain(|(key, _)| named.is_empty() || named.contains(key));
        Ok(order)
    }
}

/// The `deployed` services in the `recorded` order. A deployer may have written that order, so only
/// needs of earlier services count, which cannot form a circle.
fn with_recorded_needs(mut deployed: BTreeSet<&str>, recorded: &Order) -> Order {
    let mut order = Order::new();
    for (key, needs) in recorded {
        if deployed.remove(key.as_str()) {
            let is_earlier = |need: &&Need| order.iter().any(|(other, _)| *other == need.service);
            let needs = needs.iter().filter(is_earlier).cloned().collect();
            order.push((key.clone(), needs));
        }
    }
    order.extend(deployed.into_iter().map(|key| (key.to_owned(), Vec::new())));
    order
}

fn is_run(service: &LiveService) -> bool {
    service.spec.label(RUN_OF).is_some()
}

fn no_such_service(name: &str) -> CliError {
    CliError::usage(format!("no such service: {name}"))
}

/// The `named` services, and all that they need directly or through others.
fn with_dependencies(order: &Order, named: &[String]) -> BTreeSet<String> {
    let mut all = BTreeSet::from_iter(named.iter().cloned());
    for (key, needs) in order.iter().rev() {
        if all.contains(key) {
            all.extend(needs.iter().map(|need| need.service.clone()));
        }
    }
    all
}

/// Waits for Ctrl-C or SIGTERM, and returns a shell's exit code for it.
async fn interruption() -> CliResult<u8> {
    let listen = |kind| signal(kind).map_err(|error| CliError::io("listen for signals", error));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    tokio::select! {
        _ = interrupt.recv() => Ok(130),
        _ = terminate.recv() => Ok(143),
    }
}
