//! Registries: `pull`, `push`, `search`, `login` and `logout`.

use clap::Args;

/// `pull`.
#[derive(Args, Clone, Debug)]
pub struct Pull {
    /// Image name, with an optional :TAG or @DIGEST
    pub image: String,
    /// Download all tagged images in the repository
    #[arg(short, long)]
    pub all_tags: bool,
    /// Set platform if server is multi-platform capable
    #[arg(long, env = "DOCKER_DEFAULT_PLATFORM")]
    pub platform: Option<String>,
    /// Suppress verbose output
    #[arg(short, long)]
    pub quiet: bool,
}

/// `push`.
#[derive(Args, Clone, Debug)]
pub struct Push {
    /// Image name, with an optional :TAG
    pub image: String,
    /// Push all tags of an image to the repository
    #[arg(short, long)]
    pub all_tags: bool,
    /// Push a platform-specific manifest as a single-platform image to the registry. Formatted as
    /// "os/arch[/variant]" (e.g., "linux/amd64")
    #[arg(long)]
    pub platform: Option<String>,
    /// Suppress verbose output
    #[arg(short, long)]
    pub quiet: bool,
}

/// `search`.
#[derive(Args, Clone, Debug)]
pub struct Search {
    /// Text to search for
    pub term: String,
    /// Filter output based on conditions provided (is-official=true, stars=3)
    #[arg(short, long)]
    pub filter: Vec<String>,
    /// Pretty-print search using a Go template ('table', 'table TEMPLATE', 'json', or a template)
    #[arg(long)]
    pub format: Option<String>,
    /// Max number of search results
    #[arg(long)]
    pub limit: Option<u32>,
    /// Don't truncate output
    #[arg(long)]
    pub no_trunc: bool,
}

/// `login`.
#[derive(Args, Clone, Debug)]
pub struct Login {
    /// Registry address (default: Docker Hub)
    pub server: Option<String>,
    /// Registry username
    #[arg(short, long)]
    pub username: Option<String>,
    /// Registry password or access token
    #[arg(short, long, conflicts_with = "password_stdin")]
    pub password: Option<String>,
    /// Take the password from stdin
    #[arg(long, requires = "username")]
    pub password_stdin: bool,
}

/// `logout`.
#[derive(Args, Clone, Debug)]
pub struct Logout {
    /// Registry address (default: Docker Hub)
    pub server: Option<String>,
}
