//! Images. Most commands are available both as `shoal NAME` and as `shoal image NAME`.

use super::{BuildImage, FormatFlag, Listing, Pull, Push, SendImages};
use clap::{ArgAction, Args, Subcommand};
use std::path::PathBuf;

/// Commands on images that need no `image` before them.
#[derive(Subcommand, Clone, Debug)]
pub enum ImageAction {
    /// Build an image from a Dockerfile, on the daemon's host
    Build(Box<BuildImage>),
    /// Show the history of an image
    History(History),
    /// Import the contents from a tarball to create a filesystem image
    Import(Import),
    /// Load an image from a tar archive or STDIN
    Load(Load),
    /// Download an image from a registry
    Pull(Pull),
    /// Upload an image to a registry
    Push(Push),
    /// Save one or more images to a tar archive (streamed to STDOUT by default)
    Save(Save),
    /// Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE
    Tag {
        /// Existing image, by name or ID
        source: String,
        /// New image name, with an optional tag
        target: String,
    },
}

/// `image`.
#[derive(Subcommand, Clone, Debug)]
pub enum ImageCommand {
    /// What is available without `image`, too.
    #[command(flatten)]
    Action(ImageAction),
    /// Display detailed information on one or more images
    Inspect {
        /// Image name or ID
        #[arg(required = true)]
        images: Vec<String>,
        /// The format.
        #[command(flatten)]
        shown: FormatFlag,
    },
    /// List images
    #[command(visible_alias = "list")]
    Ls(ImageList),
    /// Remove unused images
    Prune(PruneAll),
    /// Remove one or more images
    #[command(visible_aliases = ["remove", "rmi"])]
    Rm(ImageRemove),
    /// Send images from this machine's Docker or Podman, without the layers that the daemon has
    Send(SendImages),
}

/// `prune` of images and volumes.
#[derive(Args, Clone, Debug)]
pub struct PruneAll {
    /// Remove all unused objects, not just dangling images and anonymous volumes
    #[arg(short, long)]
    pub all: bool,
    /// Provide filter values (e.g. "label=<label>", "until=<timestamp>")
    #[arg(long)]
    pub filter: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
}

/// `rmi`.
#[derive(Args, Clone, Debug)]
pub struct ImageRemove {
    /// Image name or ID
    #[arg(required = true)]
    pub images: Vec<String>,
    /// Force removal of the image
    #[arg(short, long)]
    pub force: bool,
    /// Do not delete untagged parents
    #[arg(long)]
    pub no_prune: bool,
    /// Remove only the given platform variant. Formatted as "os/arch[/variant]" (e.g.,
    /// "linux/amd64")
    #[arg(long, value_delimiter = ',')]
    pub platform: Vec<String>,
}

/// `load`.
#[derive(Args, Clone, Debug)]
pub struct Load {
    /// Read from tar archive file, instead of STDIN
    #[arg(short, long)]
    pub input: Option<PathBuf>,
    /// Load only the given platform variant. Formatted as "os/arch[/variant]" (e.g., "linux/amd64")
    #[arg(long)]
    pub platform: Option<String>,
    /// Suppress the load output
    #[arg(short, long)]
    pub quiet: bool,
}

/// `save`.
#[derive(Args, Clone, Debug)]
pub struct Save {
    /// Image name or ID
    #[arg(required = true)]
    pub images: Vec<String>,
    /// Write to a file, instead of STDOUT
    #[arg(short, long)]
    pub output: Option<PathBuf>,
    /// Save only the given platform variant. Formatted as "os/arch[/variant]" (e.g., "linux/amd64")
    #[arg(long)]
    pub platform: Option<String>,
}

/// `import`.
#[derive(Args, Clone, Debug)]
pub struct Import {
    /// Tar archive to import: a file, a URL, or - for STDIN
    pub source: String,
    /// Image name (REPOSITORY or REPOSITORY:TAG)
    pub reference: Option<String>,
    /// Apply Dockerfile instruction to the created image
    #[arg(short, long)]
    pub change: Vec<String>,
    /// Set commit message for imported image
    #[arg(short, long)]
    pub message: Option<String>,
    /// Set platform if server is multi-platform capable
    #[arg(long, env = "DOCKER_DEFAULT_PLATFORM")]
    pub platform: Option<String>,
}

/// `history`.
#[derive(Args, Clone, Debug)]
pub struct History {
    /// Image name or ID
    pub image: String,
    /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go template)
    #[arg(long)]
    pub format: Option<String>,
    /// Print sizes and dates in human readable format
    #[arg(short = 'H', long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", require_equals = true)]
    pub human: bool,
    /// Don't truncate output
    #[arg(long)]
    pub no_trunc: bool,
    /// Show history for the given platform. Formatted as "os/arch[/variant]" (e.g., "linux/amd64")
    #[arg(long)]
    pub platform: Option<String>,
    /// Only show image IDs
    #[arg(short, long)]
    pub quiet: bool,
}

/// `images`.
#[derive(Args, Clone, Debug)]
pub struct ImageList {
    /// Image name (REPOSITORY or REPOSITORY:TAG)
    pub repository: Option<String>,
    /// Show all images (default hides intermediate images)
    #[arg(short, long)]
    pub all: bool,
    /// Show digests
    #[arg(long)]
    pub digests: bool,
    /// What to list.
    #[command(flatten)]
    pub listing: Listing,
    /// Don't truncate output
    #[arg(long)]
    pub no_trunc: bool,
}
