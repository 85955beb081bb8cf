//! `stack`.

use super::{Listing, LogLines, SendFrom, TaskListing};
use clap::{ArgAction, Args, Subcommand, ValueEnum};
use std::{path::PathBuf, time::Duration};

/// Commands on stacks.
#[derive(Subcommand, Clone, Debug)]
pub enum StackCommand {
    /// Output the final stack file, after doing merges and interpolations
    Config(StackFiles),
    /// Deploy a new stack or update an existing stack
    #[command(visible_alias = "up")]
    Deploy(StackDeploy),
    /// List a stack's revisions, show one, or compare two
    History {
        /// Stack name
        stack: String,
        /// One revision to show, or two to compare
        #[arg(value_name = "REVISION", num_args = 0..=2, action = ArgAction::Set)]
        revisions: Vec<u64>,
        /// Format output using a custom template ('json', or a Go template)
        #[arg(long)]
        format: Option<String>,
    },
    /// Fetch the logs of the stack's services, in the order of time
    Logs {
        /// Stack name
        stack: String,
        /// Services to show (default: all)
        services: Vec<String>,
        /// Which lines.
        #[command(flatten)]
        lines: LogLines,
        /// Show logs before a timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m")
        #[arg(long, conflicts_with = "follow")]
        until: Option<String>,
    },
    /// List stacks
    #[command(visible_alias = "list")]
    Ls {
        /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go
        /// template)
        #[arg(long)]
        format: Option<String>,
    },
    /// List the tasks in the stack
    Ps {
        /// Stack name
        stack: String,
        /// How to list them.
        #[command(flatten)]
        listing: TaskListing,
    },
    /// Remove one or more stacks
    #[command(visible_aliases = ["remove", "down"])]
    Rm {
        /// Stack name
        #[arg(required = true)]
        stacks: Vec<String>,
        /// Do not wait for stack removal
        #[arg(short, long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1)]
        #[arg(default_missing_value = "true", require_equals = true)]
        detach: bool,
    },
    /// Return a stack to an earlier revision, and keep its data as it is
    Rollback(StackRollback),
    /// List the services in the stack
    Services {
        /// Stack name
        stack: String,
        /// How to list them.
        #[command(flatten)]
        listing: Listing,
    },
}

/// The files of a stack.
#[derive(Args, Clone, Debug)]
pub struct StackFiles {
    /// Path to a stack file, or "-" to read from stdin; later files override earlier ones
    #[arg(short = 'c', long, value_name = "FILE", required = true)]
    pub compose_file: Vec<PathBuf>,
    /// Read variables for the stack files from this file, such as .env
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Include the services of this profile ("*": all; default: COMPOSE_PROFILES)
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
}

/// `stack deploy`.
#[derive(Args, Clone, Debug)]
pub struct StackDeploy {
    /// Stack name
    pub stack: String,
    /// Its files.
    #[command(flatten)]
    pub files: StackFiles,
    /// Build the images of the services that have "build", on the manager
    #[arg(long)]
    pub build: bool,
    /// Send the images of these services from this machine's Docker or Podman (default: those that have "build")
    #[arg(long, value_name = "SERVICE", num_args = 0.., value_delimiter = ',', require_equals = true)]
    #[arg(conflicts_with = "build")]
    pub send: Option<Vec<String>>,
    /// Which engine has them.
    #[command(flatten)]
    pub from: SendFrom,
    /// Query the registry to resolve image digest and supported platforms
    #[arg(long, value_enum, default_value_t = ResolveImage::Always)]
    pub resolve_image: ResolveImage,
    /// Stop a Compose project and continue with its data; restart it if the stack fails (default: the project of these files)
    #[arg(long, value_name = "PROJECT", require_equals = true)]
    pub take_over: Option<Option<String>>,
    /// How the changes are made.
    #[command(flatten)]
    pub rollout: StackRollout,
}

/// `stack rollback`.
#[derive(Args, Clone, Debug)]
pub struct StackRollback {
    /// Stack name
    pub stack: String,
    /// A number from "stack history" (default: the last complete revision before the current one)
    pub revision: Option<u64>,
    /// How the changes are made.
    #[command(flatten)]
    pub rollout: StackRollout,
}

/// The flags that `stack deploy` and `stack rollback` share.
#[derive(Args, Clone, Debug)]
pub struct StackRollout {
    /// Show what would change and which tasks would be replaced, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Stop waiting if no new task comes up for this long (0: never)
    #[arg(long, default_value = "5m", value_parser = super::nanoseconds)]
    pub timeout: i64,
    /// Wait only for what depends_on asks, and not for the stack services to converge
    #[arg(short, long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", require_equals = true)]
    pub detach: bool,
    /// Prune services that are no longer referenced
    #[arg(long)]
    pub prune: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub quiet: bool,
    /// Send registry authentication details to Swarm agents
    #[arg(long)]
    pub with_registry_auth: bool,
    /// What may happen to the data.
    #[command(flatten)]
    pub data: DataConsents,
}

/// The flags that let a deployment continue although it puts data at risk.
#[derive(Args, Clone, Debug, Default)]
pub struct DataConsents {
    /// Leave this volume or path behind, and give its mounts other storage
    #[arg(long, value_name = "DATA")]
    pub leave_data: Vec<String>,
    /// Start on this volume or path although another service or container writes it
    #[arg(long, value_name = "DATA")]
    pub share_data: Vec<String>,
    /// Keep the deployed files below this path that your checkout lacks
    #[arg(long, value_name = "PATH")]
    pub keep_files: Vec<String>,
    /// Delete the deployed files below this path that your checkout lacks
    #[arg(long, value_name = "PATH")]
    pub delete_files: Vec<String>,
}

impl StackRollout {
    /// `--timeout`, unless it is turned off.
    pub(crate) fn time_limit(&self) -> Option<Duration> {
        (self.timeout > 0).then(|| Duration::from_nanos(self.timeout.unsigned_abs()))
    }
}

/// When the tags of a stack's images are resolved to digests.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResolveImage {
    /// At each deployment
    Always,
    /// Only if the image name in the stack file has changed
    Changed,
    /// Never; an image with an unchanged name keeps its digest
    Never,
}
