//! Errors of commands, with the text that users read.
use shoal_model::ErrorCode;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CliError {
    /// The daemon returned an error.
    #[error("Error response from daemon: {message}")]
    Daemon { status: u16, code: ErrorCode, message: String },
    /// The daemon cannot be reached.
    #[error(
        "Cannot connect to the Shoal daemon at {host}. Is the shoal daemon running? ({reason})"
    )]
    Connect { host: String, reason: String },
    /// The daemon is older than the previous release.
    #[error(
        "the daemon at {host} is too old for this client, which supports its own release and the \
         previous one: use a client of the daemon's release, or upgrade the daemon one release at \
         a time. `shoal version` shows both versions"
    )]
    TooOld { host: String },
    /// The command or its arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// The template of `--format` is invalid, or does not fit the answer.
    #[error(transparent)]
    Format(#[from] shoal_template::FormatError),
    /// The files of a stack are invalid.
    #[error(transparent)]
    Stack(#[from] shoal_stackfile::StackError),
    /// Input or output failed.
    #[error("{action}: {reason}")]
    Io { action: String, reason: String },
    /// A command in a container could not be run; Docker's exit code for it.
    #[error("{message}")]
    Exec { message: String, code: u8 },
    /// The errors are already printed.
    #[error("")]
    Silent(u8),
}

pub(crate) type CliResult<T> = Result<T, CliError>;

impl From<shoal_stack_plan::PlanError> for CliError {
    fn from(error: shoal_stack_plan::PlanError) -> CliError {
        CliError::usage(error.to_string())
    }
}

impl CliError {
    pub(crate) fn io(action: impl Into<String>, reason: impl std::fmt::Display) -> CliError {
        CliError::Io { action: action.into(), reason: reason.to_string() }
    }

    /// The connection ended before the end of the daemon's response.
    pub(crate) fn connection_lost(reason: impl std::fmt::Display) -> CliError {
        CliError::io("lost the connection to the daemon", reason)
    }

    /// The daemon's response does not have the expected form.
    pub(crate) fn bad_response(reason: impl std::fmt::Display) -> CliError {
        CliError::io("cannot read the daemon's response", reason)
    }

    pub(crate) fn usage(text: impl Into<String>) -> CliError {
        CliError::Usage(text.into())
    }

    /// How `attach` and `exec` end when the user types the detach keys.
    pub(crate) fn detached() -> CliError {
        CliError::usage("read escape sequence")
    }

    pub(crate) fn is_silent(&self) -> bool {
        matches!(self, CliError::Silent(_))
    }

    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, CliError::Daemon { status: 404, .. })
    }

    /// Whether this is an error of the daemon with that code.
    pub(crate) fn is(&self, wanted: ErrorCode) -> bool {
        matches!(self, CliError::Daemon { code, .. } if *code == wanted)
    }

    /// Adds the option that helps if the daemon could not choose an address to advertise, as
    /// Docker's client does.
    pub(crate) fn with_advertise_option(self) -> CliError {
        match self {
            CliError::Daemon { status, code: code @ ErrorCode::NoAdvertiseAddress, message } => {
                let message = format!("{message} - specify one with --advertise-addr");
                CliError::Daemon { status, code, message }
            }
            other => other,
        }
    }

    /// Exit code.
    pub(crate) fn code(&self) -> u8 {
        match self {
            CliError::Exec { code, .. } | CliError::Silent(code) => *code,
            _ => 1,
        }
    }
}
