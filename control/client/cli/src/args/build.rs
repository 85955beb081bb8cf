//! `build` and `image send`.

use clap::{Args, ValueEnum};
use std::path::PathBuf;

/// `build`.
#[derive(Args, Clone, Debug)]
pub struct BuildImage {
    /// Build context directory
    #[arg(value_name = "PATH")]
    pub context: String,
    /// Add a custom host-to-IP mapping ("host:ip")
    #[arg(long, value_name = "HOST:IP")]
    pub add_host: Vec<String>,
    /// Set build-time variables; without a value, read it from the environment
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Additional build context: a directory, or "docker-image://IMAGE"
    #[arg(long, value_name = "NAME=VALUE")]
    pub build_context: Vec<String>,
    /// Name of the Dockerfile, or "-" to read it from stdin (default: "PATH/Dockerfile")
    #[arg(short, long)]
    pub file: Option<String>,
    /// Write the image ID to the file
    #[arg(long, value_name = "FILE")]
    pub iidfile: Option<PathBuf>,
    /// Set metadata for an image
    #[arg(long)]
    pub label: Vec<String>,
    /// Set the networking mode for the RUN instructions during build
    #[arg(long)]
    pub network: Option<String>,
    /// Do not use cache when building the image
    #[arg(long)]
    pub no_cache: bool,
    /// Set platform if server is multi-platform capable
    #[arg(long, env = "DOCKER_DEFAULT_PLATFORM")]
    pub platform: Option<String>,
    /// Always attempt to pull a newer version of the base images
    #[arg(long)]
    pub pull: bool,
    /// Suppress the build output and print image ID on success
    #[arg(short, long)]
    pub quiet: bool,
    /// Secret to expose to the build ("id=NAME[,src=FILE|env=VARIABLE]")
    #[arg(long)]
    pub secret: Vec<String>,
    /// Name and optionally a tag in the "name:tag" format
    #[arg(short, long)]
    pub tag: Vec<String>,
    /// Set the target build stage to build
    #[arg(long)]
    pub target: Option<String>,
}

/// `image send`.
#[derive(Args, Clone, Debug)]
pub struct SendImages {
    /// Image name or ID
    #[arg(required = true)]
    pub images: Vec<String>,
    /// Which engine has them.
    #[command(flatten)]
    pub from: SendFrom,
}

/// The engine on this machine from which images are sent.
#[derive(Args, Clone, Copy, Debug)]
pub struct SendFrom {
    /// Local container engine to read the images from (default: the first one installed)
    #[arg(long, value_enum)]
    pub from: Option<LocalEngine>,
}

/// Programs that save images.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum LocalEngine {
    /// Docker
    Docker,
    /// Podman
    Podman,
}
