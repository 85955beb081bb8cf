//! Flags that describe a container. `run`, `create` and `service create` have them all, and
//! `service update` those that a container has one of.
use clap::Args;
use std::path::PathBuf;

/// `IMAGE [COMMAND] [ARG...]`. What follows the image is the command's, also if it looks like a
/// flag.
#[derive(Args, Clone, Debug)]
pub struct ImageAndCommand {
    /// Image to run, followed by an optional command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "IMAGE [COMMAND] [ARG...]")]
    words: Vec<String>,
}

impl ImageAndCommand {
    pub(crate) fn image(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    pub(crate) fn command(&self) -> &[String] {
        self.words.get(1..).unwrap_or_default()
    }
}

/// What a container has several of.
#[derive(Args, Clone, Debug, Default)]
pub struct ContainerFlags {
    /// Add Linux capabilities
    #[arg(long)]
    pub cap_add: Vec<String>,
    /// Drop Linux capabilities
    #[arg(long)]
    pub cap_drop: Vec<String>,
    /// Set custom DNS servers
    #[arg(long)]
    pub dns: Vec<String>,
    /// Set DNS options
    #[arg(long, alias = "dns-opt")]
    pub dns_option: Vec<String>,
    /// Set custom DNS search domains
    #[arg(long)]
    pub dns_search: Vec<String>,
    /// Set environment variables
    #[arg(short, long)]
    pub env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long)]
    pub env_file: Vec<PathBuf>,
    /// Attach a filesystem mount
    #[arg(long)]
    pub mount: Vec<String>,
    /// Connect to a network (NAME, or name=NAME,alias=ALIAS,…)
    #[arg(long, alias = "net")]
    pub network: Vec<String>,
    /// Publish a port ([[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL])
    #[arg(short, long)]
    pub publish: Vec<String>,
    /// Sysctl options
    #[arg(long)]
    pub sysctl: Vec<String>,
    /// Ulimit options
    #[arg(long)]
    pub ulimit: Vec<String>,
}

/// What a container has one of.
#[derive(Args, Clone, Debug, Default)]
pub struct ContainerSettings {
    /// Overwrite the default ENTRYPOINT of the image
    #[arg(long)]
    pub entrypoint: Option<String>,
    /// Container hostname
    #[arg(long)]
    pub hostname: Option<String>,
    /// Username or UID (format: <name|uid>[:<group|gid>])
    #[arg(short, long)]
    pub user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long)]
    pub workdir: Option<String>,
    /// Mount the container's root filesystem as read only
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub read_only: Option<bool>,
    /// Allocate a pseudo-TTY
    #[arg(short, long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub tty: Option<bool>,
    /// Signal to stop the container
    #[arg(long)]
    pub stop_signal: Option<String>,
    /// Command to run to check health
    #[arg(long, conflicts_with = "no_healthcheck")]
    pub health_cmd: Option<String>,
    /// Time between running the check (ms|s|m|h)
    #[arg(long, value_parser = crate::durations::parse, conflicts_with = "no_healthcheck")]
    pub health_interval: Option<i64>,
    /// Maximum time to allow one check to run (ms|s|m|h)
    #[arg(long, value_parser = crate::durations::parse, conflicts_with = "no_healthcheck")]
    pub health_timeout: Option<i64>,
    /// Start period for the container to initialize before counting retries towards unstable
    /// (ms|s|m|h)
    #[arg(long, value_parser = crate::durations::parse, conflicts_with = "no_healthcheck")]
    pub health_start_period: Option<i64>,
    /// Time between running the check during the start period (ms|s|m|h)
    #[arg(long, value_parser = crate::durations::parse, conflicts_with = "no_healthcheck")]
    pub health_start_interval: Option<i64>,
    /// Consecutive failures needed to report unhealthy
    #[arg(long, conflicts_with = "no_healthcheck")]
    pub health_retries: Option<i64>,
    /// Disable any container-specified HEALTHCHECK
    #[arg(long)]
    pub no_healthcheck: bool,
    /// Use an init inside the container to forward signals and reap processes
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub init: Option<bool>,
    /// Tune host's OOM preferences (-1000 to 1000)
    #[arg(long, allow_hyphen_values = true)]
    pub oom_score_adj: Option<i64>,
    /// Container isolation mode
    #[arg(long)]
    pub isolation: Option<String>,
    /// Logging driver
    #[arg(long)]
    pub log_driver: Option<String>,
    /// Logging driver options
    #[arg(long)]
    pub log_opt: Vec<String>,
}
