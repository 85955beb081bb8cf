//! Refusals, with the text that users read.

/// Why files give no stack.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StackError {
    /// A file is wrong, or one that it includes or extends.
    #[error("{path}: {reason}")]
    File {
        /// Absolute.
        path: String,
        /// With the key, or with line and column.
        reason: String,
    },
    /// A service's definition is wrong.
    #[error("services.{key}: {reason}")]
    Service {
        /// The service's short name, or a path that begins with it.
        key: String,
        /// What is wrong there.
        reason: String,
    },
    /// No service is defined, or none is in the chosen profiles.
    #[error("the stack file has no services")]
    NoServices,
    /// `depends_on`, `include` or `extends` leads back to where it began.
    #[error("{key} has a cycle: {}", .steps.join(" -> "))]
    Circle {
        /// Which of them.
        key: &'static str,
        /// The first is also the last.
        steps: Vec<String>,
    },
    /// Too many steps of `include`, or of `extends`, follow each other.
    #[error("{0} has more than {most} steps", most = crate::project::MAX_DEPTH)]
    TooDeep(&'static str),
    /// The project repeats too much text.
    #[error(
        "the stack is larger than the limit of {mib} MiB once its aliases, variables and files are \
         expanded",
        mib = crate::size::MAX_EXPANDED_BYTES >> 20
    )]
    TooLarge,
    /// A key that only Compose has is wrong, or cannot work in a cluster. The text names it.
    #[error("{0}")]
    ComposeKey(String),
    /// A network, volume, config or secret is wrong. The text names it.
    #[error("{0}")]
    Object(String),
    /// The merged file cannot be written as YAML.
    #[error("{0}")]
    Print(String),
}

/// A wrong line in a file with variables.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct LineError {
    /// From 1.
    pub line: usize,
    /// What is wrong there.
    pub reason: String,
}

/// A wrong value of a key or a flag.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormError {
    /// It is no number of bytes.
    #[error("invalid size: {0:?}: specify bytes with an optional unit b, k, m, g or t")]
    Size(String),
    /// It is no number of CPUs.
    #[error("invalid number of CPUs: {0:?}")]
    Cpus(String),
    /// A command ends within an escape.
    #[error("{0:?} ends in a backslash")]
    Backslash(String),
    /// A command ends within quotes.
    #[error("{0:?} has a quote that is not closed")]
    OpenQuote(String),
    /// A variable's name is empty or has blanks.
    #[error("invalid env file ({file}): {name:?} is not a valid variable name")]
    VariableName {
        /// As the user named it.
        file: String,
        /// The line up to its `=`.
        name: String,
    },
    /// A port is to be published at something that is no address.
    #[error("invalid IP address: {0}")]
    Address(String),
    /// A published port is named twice, with different meanings.
    #[error(
        "port {0} must have the same target and mode at all its addresses: publish another port"
    )]
    PortConflict(u16),
}

/// Callers put the name of their key or flag in front of the text.
impl From<FormError> for String {
    fn from(error: FormError) -> String {
        error.to_string()
    }
}
