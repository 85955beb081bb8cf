//! Containers of this node. Most commands are available both as `shoal NAME` and as
//! `shoal container NAME`.
use super::{Create, FormatFlag, Listing, LogLines, ResourceFlags, Run};
use clap::{ArgAction, Args, Subcommand};
use std::path::PathBuf;

/// Commands on containers that need no `container` before them.
#[derive(Subcommand, Clone, Debug)]
pub enum ContainerAction {
    /// Attach local standard input, output, and error streams to a running container
    Attach(Attach),
    /// Create a new image from a container's changes
    Commit(Commit),
    /// Copy files/folders between a container and the local filesystem
    #[command(override_usage = "shoal cp [OPTIONS] CONTAINER:SRC_PATH DEST_PATH|-\n       \
                                shoal cp [OPTIONS] SRC_PATH|- CONTAINER:DEST_PATH")]
    Cp(CopyFiles),
    /// Create a new container
    #[command(override_usage = "shoal create [OPTIONS] IMAGE [COMMAND] [ARG...]")]
    #[command(disable_help_flag = true, mut_arg("hostname", |hostname| hostname.short('h')))]
    Create(Box<Create>),
    /// Inspect changes to files or directories on a container's filesystem
    Diff {
        /// Container name or ID
        container: String,
    },
    /// Execute a command in a running container
    #[command(override_usage = "shoal exec [OPTIONS] CONTAINER COMMAND [ARG...]")]
    Exec(Exec),
    /// Export a container's filesystem as a tar archive
    Export {
        /// Container name or ID
        container: String,
        /// Write to a file, instead of STDOUT
        #[arg(short, long)]
        output: Option<PathBuf>,
    },
    /// Kill one or more running containers
    Kill {
        /// Container name or ID
        #[arg(required = true)]
        containers: Vec<String>,
        /// Signal to send to the container
        #[arg(short, long)]
        signal: Option<String>,
    },
    /// Fetch the logs of a container
    Logs(Logs),
    /// Pause all processes within one or more containers
    Pause {
        /// Container name or ID
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// List port mappings or a specific mapping for the container
    Port {
        /// Container name or ID
        container: String,
        /// Container port to look up (PORT or PORT/PROTO)
        port: Option<String>,
    },
    /// Rename a container
    Rename {
        /// Container name or ID
        container: String,
        /// New name for the container
        name: String,
    },
    /// Restart one or more containers
    Restart(Stop),
    /// Remove one or more containers
    #[command(visible_alias = "remove")]
    Rm {
        /// Container name or ID
        #[arg(required = true)]
        containers: Vec<String>,
        /// Force the removal of a running container (uses SIGKILL)
        #[arg(short, long)]
        force: bool,
        /// Remove the specified link
        #[arg(short, long)]
        link: bool,
        /// Remove anonymous volumes associated with the container
        #[arg(short, long)]
        volumes: bool,
    },
    /// Create and run a new container from an image
    #[command(override_usage = "shoal run [OPTIONS] IMAGE [COMMAND] [ARG...]")]
    #[command(disable_help_flag = true, mut_arg("hostname", |hostname| hostname.short('h')))]
    Run(Box<Run>),
    /// Start one or more stopped containers
    Start(Start),
    /// Display a live stream of container(s) resource usage statistics
    Stats(Stats),
    /// Stop one or more running containers
    Stop(Stop),
    /// Unpause all processes within one or more containers
    Unpause {
        /// Container name or ID
        #[arg(required = true)]
        containers: Vec<String>,
    },
    /// Update configuration of one or more containers
    Update {
        /// Container name or ID
        #[arg(required = true)]
        containers: Vec<String>,
        /// What to change.
        #[command(flatten)]
        resources: Box<ResourceFlags>,
    },
    /// Block until one or more containers stop, then print their exit codes
    Wait {
        /// Container name or ID
        #[arg(required = true)]
        containers: Vec<String>,
    },
}

/// `container`.
#[derive(Subcommand, Clone, Debug)]
pub enum ContainerCommand {
    /// What is available without `container`, too.
    #[command(flatten)]
    Action(ContainerAction),
    /// Display detailed information on one or more containers
    Inspect {
        /// Container name or ID
        #[arg(required = true)]
        containers: Vec<String>,
        /// The format.
        #[command(flatten)]
        shown: FormatFlag,
        /// Display total file sizes
        #[arg(short, long)]
        size: bool,
    },
    /// List containers
    #[command(visible_aliases = ["list", "ps"])]
    Ls(ContainerList),
    /// Remove all stopped containers
    Prune(Prune),
    /// Display the running processes of a container
    #[command(override_usage = "shoal container top CONTAINER [ps OPTIONS]")]
    Top {
        /// Container name or ID, followed by options for ps
        #[arg(required = true, trailing_var_arg = true, value_name = "CONTAINER [ps OPTIONS]")]
        words: Vec<String>,
    },
}

/// `prune` of containers and networks.
#[derive(Args, Clone, Debug)]
pub struct Prune {
    /// Provide filter values (e.g. "until=<timestamp>")
    #[arg(long)]
    pub filter: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
}

/// `ps`.
#[derive(Args, Clone, Debug)]
pub struct ContainerList {
    /// Show all containers (default shows just running)
    #[arg(short, long)]
    pub all: bool,
    /// Show n last created containers (includes all states)
    #[arg(short = 'n', long)]
    pub last: Option<u64>,
    /// Show the latest created container (includes all states)
    #[arg(short, long)]
    pub latest: bool,
    /// What to list.
    #[command(flatten)]
    pub listing: Listing,
    /// Don't truncate output
    #[arg(long)]
    pub no_trunc: bool,
    /// Display total file sizes
    #[arg(short, long)]
    pub size: bool,
}

/// `logs`.
#[derive(Args, Clone, Debug)]
pub struct Logs {
    /// Container name or ID
    pub container: String,
    /// Which lines.
    #[command(flatten)]
    pub lines: LogLines,
    /// Show logs before a timestamp or relative time
    #[arg(long)]
    pub until: Option<String>,
}

/// `exec`.
#[derive(Args, Clone, Debug)]
pub struct Exec {
    /// Container name or ID, followed by the command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "CONTAINER COMMAND [ARG...]")]
    pub words: Vec<String>,
    /// Detached mode: run command in the background
    #[arg(short, long)]
    pub detach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "KEYS")]
    pub detach_keys: Option<String>,
    /// Set environment variables
    #[arg(short, long)]
    pub env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long)]
    pub env_file: Vec<PathBuf>,
    /// Keep STDIN open even if not attached
    #[arg(short, long)]
    pub interactive: bool,
    /// Give extended privileges to the command
    #[arg(long)]
    pub privileged: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub tty: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long)]
    pub user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long)]
    pub workdir: Option<String>,
}

/// `attach`.
#[derive(Args, Clone, Debug)]
pub struct Attach {
    /// Container name or ID
    pub container: String,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "KEYS")]
    pub detach_keys: Option<String>,
    /// Do not attach STDIN
    #[arg(long)]
    pub no_stdin: bool,
    /// Proxy all received signals to the process
    #[arg(long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", require_equals = true)]
    pub sig_proxy: bool,
}

/// `start`.
#[derive(Args, Clone, Debug)]
pub struct Start {
    /// Container name or ID
    #[arg(required = true)]
    pub containers: Vec<String>,
    /// Attach STDOUT/STDERR and forward signals
    #[arg(short, long)]
    pub attach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "KEYS")]
    pub detach_keys: Option<String>,
    /// Attach container's STDIN
    #[arg(short, long)]
    pub interactive: bool,
}

/// `stop` and `restart`.
#[derive(Args, Clone, Debug)]
pub struct Stop {
    /// Container name or ID
    #[arg(required = true)]
    pub containers: Vec<String>,
    /// Signal to send to the container
    #[arg(short, long)]
    pub signal: Option<String>,
    /// Seconds to wait before killing the container
    #[arg(short, long, alias = "time", allow_negative_numbers = true)]
    pub timeout: Option<i64>,
}

/// `commit`.
#[derive(Args, Clone, Debug)]
pub struct Commit {
    /// Container name or ID
    pub container: String,
    /// Image name (REPOSITORY or REPOSITORY:TAG)
    pub reference: Option<String>,
    /// Author (e.g., "John Hannibal Smith <hannibal@a-team.com>")
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub author: String,
    /// Apply Dockerfile instruction to the created image
    #[arg(short, long)]
    pub change: Vec<String>,
    /// Commit message
    #[arg(short, long, default_value = "", hide_default_value = true)]
    pub message: String,
    /// Pause container during commit
    #[arg(short, long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", require_equals = true)]
    pub pause: bool,
}

/// `cp`.
#[derive(Args, Clone, Debug)]
pub struct CopyFiles {
    /// Path to copy from: CONTAINER:SRC_PATH, a local SRC_PATH, or - for a tar archive on STDIN
    pub source: String,
    /// Path to copy to: CONTAINER:DEST_PATH, a local DEST_PATH, or - for a tar archive on STDOUT
    pub destination: String,
    /// Archive mode (copy all uid/gid information)
    #[arg(short, long)]
    pub archive: bool,
    /// Always follow symbol link in SRC_PATH
    #[arg(short = 'L', long)]
    pub follow_link: bool,
    /// Suppress progress output during copy; it is never shown without a terminal
    #[arg(short, long)]
    pub quiet: bool,
}

/// `stats`.
#[derive(Args, Clone, Debug)]
pub struct Stats {
    /// Container name or ID (default: all containers)
    pub containers: Vec<String>,
    /// Show all containers (default shows just running)
    #[arg(short, long)]
    pub all: bool,
    /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go template)
    #[arg(long)]
    pub format: Option<String>,
    /// Disable streaming stats and only pull the first result
    #[arg(long)]
    pub no_stream: bool,
    /// Do not truncate output
    #[arg(long)]
    pub no_trunc: bool,
}
