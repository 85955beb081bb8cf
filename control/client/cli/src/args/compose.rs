//! `compose`, with the flags of Docker Compose.
mod tasks;
#[cfg(test)]
mod tests;

pub(crate) use tasks::*;

use super::{DataConsents, SendFrom};
use clap::{ArgAction, Args, Subcommand, ValueEnum};
use std::path::PathBuf;

/// `compose`.
#[derive(Args, Clone, Debug)]
pub struct Compose {
    /// Which project.
    #[command(flatten)]
    pub project: ComposeProject,
    /// How to show progress
    #[arg(long, value_enum, global = true)]
    pub progress: Option<Progress>,
    /// Show what "up" would change, and change nothing
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// What to do.
    #[command(subcommand)]
    pub command: ComposeCommand,
}

/// The flags that find a project.
#[derive(Args, Clone, Debug, Default)]
pub struct ComposeProject {
    /// Compose file (default: COMPOSE_FILE, or compose.yaml and its override file, here or above)
    #[arg(short, long)]
    pub file: Vec<PathBuf>,
    /// Name of the project and its stack (default: COMPOSE_PROJECT_NAME, "name", or the directory)
    #[arg(short, long, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Directory to which paths are relative (default: that of the first file)
    #[arg(long, value_name = "DIR")]
    pub project_directory: Option<PathBuf>,
    /// Read variables from this file instead of .env
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Include the services of this profile ("*": all; default: COMPOSE_PROFILES)
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
}

/// The kinds of progress output.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// Updating lines on a terminal, and plain lines otherwise
    #[value(alias = "tty")]
    Auto,
    /// Plain lines
    Plain,
    /// No progress
    Quiet,
}

/// Commands on a Compose project.
#[derive(Subcommand, Clone, Debug)]
pub enum ComposeCommand {
    /// Build the services' images on the manager, for the next "up"
    Build(ComposeBuild),
    /// Output the merged Compose file
    Config(ComposeConfig),
    /// Copy files between a service's tasks and this machine
    Cp(ComposeCopy),
    /// Remove the project's services, networks, secrets and configs
    Down(ComposeDown),
    /// Run a command in a service's running task
    Exec(ComposeExec),
    /// Show the services' logs, in the order of time
    Logs(ComposeLogs),
    /// List the cluster's projects
    Ls,
    /// List the project's tasks
    Ps(ComposePs),
    /// Pull the services' images to the manager, so that the next "up" rolls them out
    Pull(ComposePull),
    /// Replace the services' tasks, as in a rolling update
    Restart(ComposeStop),
    /// Remove stopped services, and keep their data
    Rm(ComposeRemove),
    /// Run a command once in a new task, with a service's networks, secrets and data
    Run(Box<ComposeRun>),
    /// Start services that were stopped
    Start {
        /// Services to start (default: all)
        services: Vec<String>,
    },
    /// Stop services, and keep their data and replica counts
    Stop(ComposeStop),
    /// Deploy the project as a stack
    Up(Box<ComposeUp>),
    /// Show the client's version
    Version {
        /// Show only the number
        #[arg(long)]
        short: bool,
    },
}

/// `compose up`.
// Compose's `-V` renews anonymous volumes, so it must not print the version and succeed.
#[derive(Args, Clone, Debug)]
#[command(disable_version_flag = true)]
pub struct ComposeUp {
    /// Services to deploy, with those that they depend on (default: all)
    pub services: Vec<String>,
    /// Return when the tasks have started, instead of following their logs
    #[arg(short, long)]
    pub detach: bool,
    /// Return when the tasks are healthy and stable
    #[arg(long)]
    pub wait: bool,
    /// Fail if no further task comes up for this many seconds (0: never)
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub wait_timeout: u32,
    /// Stop all services when a task exits, and return its exit code
    #[arg(long, conflicts_with_all = ["detach", "wait"])]
    pub abort_on_container_exit: bool,
    /// Return this service's exit code; implies --abort-on-container-exit
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["detach", "wait"])]
    pub exit_code_from: Option<String>,
    /// Replace the tasks even if nothing has changed
    #[arg(long, conflicts_with = "no_recreate")]
    pub force_recreate: bool,
    /// Leave existing services as they are, apart from starting them
    #[arg(long)]
    pub no_recreate: bool,
    /// Fail instead of building a missing image
    #[arg(long, conflicts_with = "build")]
    pub no_build: bool,
    /// Set a service's replicas
    #[arg(long, value_name = "SERVICE=NUMBER")]
    pub scale: Vec<String>,
    /// Stop this project where Compose runs it, and continue with its data
    #[arg(long, value_name = "PROJECT", require_equals = true, conflicts_with = "services")]
    pub take_over: Option<Option<String>>,
    /// What `run` shares.
    #[command(flatten)]
    pub deployment: ComposeDeployment,
    /// How the logs look.
    #[command(flatten)]
    pub style: LogStyle,
}

/// The flags that `compose up` and `compose run` share.
#[derive(Args, Clone, Debug)]
pub struct ComposeDeployment {
    /// Build images even if they exist
    #[arg(long)]
    pub build: bool,
    /// Send the images of these services from this machine's Docker or Podman (default: those that have "build")
    #[arg(long, value_name = "SERVICE", num_args = 0.., value_delimiter = ',', require_equals = true)]
    #[arg(conflicts_with = "build")]
    pub send: Option<Vec<String>>,
    /// Which engine has them.
    #[command(flatten)]
    pub from: SendFrom,
    /// When to look for new images at their registries
    #[arg(long, value_enum, default_value_t = PullPolicy::Missing)]
    pub pull: PullPolicy,
    /// Show no progress of pulls, which is always the case because the nodes pull
    #[arg(long)]
    pub quiet_pull: bool,
    /// Leave out the services that these depend on
    #[arg(long)]
    pub no_deps: bool,
    /// Remove the stack's services that the files do not have
    #[arg(long, alias = "prune")]
    pub remove_orphans: bool,
    /// Give the nodes your registry logins for the services' images
    #[arg(long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", require_equals = true)]
    pub with_registry_auth: bool,
    /// What may happen to the data.
    #[command(flatten)]
    pub data: DataConsents,
}

/// The values of `--pull`.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum PullPolicy {
    /// Each time
    Always,
    /// For a new name, and after "compose pull"
    #[value(alias = "policy")]
    Missing,
    /// Never; a new image must be on some node, or have "build"
    Never,
}

/// `compose down`.
#[derive(Args, Clone, Debug)]
pub struct ComposeDown {
    /// Services to remove (default: all)
    pub services: Vec<String>,
    /// Also delete the project's volumes on all nodes, unless they have backups or a standby
    #[arg(short, long, alias = "volume")]
    pub volumes: bool,
    /// Also remove the stack's services that the files do not have
    #[arg(long)]
    pub remove_orphans: bool,
    /// Give the tasks this many seconds to stop, in place of their stop_grace_period
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u32>,
}

/// `compose rm`.
#[derive(Args, Clone, Debug)]
pub struct ComposeRemove {
    /// Services to remove (default: all that are stopped)
    pub services: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// Also remove services that run
    #[arg(short, long)]
    pub stop: bool,
}

/// `compose stop` and `compose restart`.
#[derive(Args, Clone, Debug)]
pub struct ComposeStop {
    /// Services to act on (default: all)
    pub services: Vec<String>,
    /// Stop all tasks at once, and give them this many seconds in place of their stop_grace_period
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u32>,
}

/// `compose build`.
#[derive(Args, Clone, Debug)]
pub struct ComposeBuild {
    /// Services to build (default: all that have "build")
    pub services: Vec<String>,
    /// Set build-time variables
    #[arg(long)]
    pub build_arg: Vec<String>,
    /// Do not use the cache
    #[arg(long)]
    pub no_cache: bool,
    /// Always look for newer base images
    #[arg(long)]
    pub pull: bool,
    /// Suppress the build output
    #[arg(short, long)]
    pub quiet: bool,
    /// Also build the services that these depend on
    #[arg(long)]
    pub with_dependencies: bool,
}

/// `compose pull`.
#[derive(Args, Clone, Debug)]
pub struct ComposePull {
    /// Services whose images to pull (default: all)
    pub services: Vec<String>,
    /// Skip the services that have "build"
    #[arg(long)]
    pub ignore_buildable: bool,
    /// Succeed even if an image cannot be pulled
    #[arg(long)]
    pub ignore_pull_failures: bool,
    /// Also pull for the services that these depend on
    #[arg(long)]
    pub include_deps: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub quiet: bool,
}

/// `compose config`.
#[derive(Args, Clone, Debug)]
#[group(multiple = false)]
pub struct ComposeConfig {
    /// Only check the files
    #[arg(short, long)]
    pub quiet: bool,
    /// List the services' names
    #[arg(long)]
    pub services: bool,
    /// List the volumes' names
    #[arg(long)]
    pub volumes: bool,
    /// List the profiles' names
    #[arg(long)]
    pub profiles: bool,
    /// List the images' names
    #[arg(long)]
    pub images: bool,
    /// Write to a file, instead of STDOUT
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}
