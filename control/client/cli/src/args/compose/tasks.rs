//! The commands of `compose` that deal with single tasks.
use super::ComposeDeployment;
use clap::{ArgAction, Args};

/// What `compose exec` and `compose run` do with the command's process.
#[derive(Args, Clone, Debug)]
pub struct ComposeProcess {
    /// Run the command in the background
    #[arg(short, long)]
    pub detach: bool,
    /// Set environment variables
    #[arg(short, long)]
    pub env: Vec<String>,
    /// Pass STDIN to the command
    #[arg(short, long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", require_equals = true)]
    pub interactive: bool,
    /// Allocate a pseudo-TTY if STDIN and STDOUT are terminals
    #[arg(short, long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", require_equals = true)]
    pub tty: bool,
    /// Never allocate a pseudo-TTY
    #[arg(short = 'T', long, alias = "no-TTY")]
    pub no_tty: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long)]
    pub user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long)]
    pub workdir: Option<String>,
}

/// `compose exec`.
#[derive(Args, Clone, Debug)]
pub struct ComposeExec {
    /// Service name, followed by the command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "SERVICE COMMAND [ARG...]")]
    pub words: Vec<String>,
    /// Use this replica (default: the first one that runs)
    #[arg(long)]
    pub index: Option<u32>,
    /// Give extended privileges to the command
    #[arg(long)]
    pub privileged: bool,
    /// The process.
    #[command(flatten)]
    pub process: ComposeProcess,
}

/// `compose run`.
#[derive(Args, Clone, Debug)]
pub struct ComposeRun {
    /// Service name, followed by a command in place of the service's own
    #[arg(required = true, trailing_var_arg = true, value_name = "SERVICE [COMMAND] [ARG...]")]
    pub words: Vec<String>,
    /// Remove the task when it exits, which is always the case
    #[arg(long)]
    pub rm: bool,
    /// Override the entrypoint
    #[arg(long)]
    pub entrypoint: Option<String>,
    /// Name of the job, after the stack's name
    #[arg(long)]
    pub name: Option<String>,
    /// Add a label to the container
    #[arg(short, long)]
    pub label: Vec<String>,
    /// Mount a volume or path
    #[arg(short, long)]
    pub volume: Vec<String>,
    /// Publish a port
    #[arg(short, long, conflicts_with = "service_ports")]
    pub publish: Vec<String>,
    /// Publish the service's ports
    #[arg(short = 'P', long)]
    pub service_ports: bool,
    /// Also respond to the service's names in DNS
    #[arg(long)]
    pub use_aliases: bool,
    /// Add Linux capabilities
    #[arg(long)]
    pub cap_add: Vec<String>,
    /// Drop Linux capabilities
    #[arg(long)]
    pub cap_drop: Vec<String>,
    /// The process.
    #[command(flatten)]
    pub process: ComposeProcess,
    /// What `up` shares.
    #[command(flatten)]
    pub deployment: ComposeDeployment,
}

/// `compose cp`.
#[derive(Args, Clone, Debug)]
pub struct ComposeCopy {
    /// Path to copy from: SERVICE:SRC_PATH, a local SRC_PATH, or - for a tar archive on STDIN
    pub source: String,
    /// Path to copy to: SERVICE:DEST_PATH, a local DEST_PATH, or - for a tar archive on STDOUT
    pub destination: String,
    /// Use this replica (default: copy from the first one, or to all)
    #[arg(long)]
    pub index: Option<u32>,
    /// Archive mode (copy all uid/gid information)
    #[arg(short, long)]
    pub archive: bool,
    /// Always follow symbolic links in SRC_PATH
    #[arg(short = 'L', long)]
    pub follow_link: bool,
}

/// `compose ps`.
#[derive(Args, Clone, Debug)]
pub struct ComposePs {
    /// Services to show (default: all)
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Also show stopped services, exited tasks and the tasks of "run"
    #[arg(short, long)]
    pub all: bool,
    /// Only show tasks in this state
    #[arg(long, value_parser = ["created", "running", "restarting", "exited"])]
    pub status: Vec<String>,
    /// The same as --status, in the form status=STATE
    #[arg(long)]
    pub filter: Vec<String>,
    /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go template)
    #[arg(long)]
    pub format: Option<String>,
    /// Do not truncate output
    #[arg(long)]
    pub no_trunc: bool,
    /// Only display container IDs
    #[arg(short, long)]
    pub quiet: bool,
    /// Only display the services' names
    #[arg(long)]
    pub services: bool,
}

/// `compose logs`.
#[derive(Args, Clone, Debug)]
pub struct ComposeLogs {
    /// Services to show (default: all)
    pub services: Vec<String>,
    /// Follow log output
    #[arg(short, long)]
    pub follow: bool,
    /// Show logs since a timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m")
    #[arg(long)]
    pub since: Option<String>,
    /// Show logs before a timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m")
    #[arg(long, conflicts_with = "follow")]
    pub until: Option<String>,
    /// Number of lines to show from the end of each task's log
    #[arg(short = 'n', long, default_value = "all")]
    pub tail: String,
    /// Show timestamps
    #[arg(short, long)]
    pub timestamps: bool,
    /// How the logs look.
    #[command(flatten)]
    pub style: LogStyle,
}

/// The flags for the look of log lines.
#[derive(Args, Clone, Copy, Debug)]
pub struct LogStyle {
    /// Use no colors, which is always the case
    #[arg(long)]
    pub no_color: bool,
    /// Do not print the task in front of each line
    #[arg(long)]
    pub no_log_prefix: bool,
}
