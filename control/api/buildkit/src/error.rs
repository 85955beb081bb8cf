//! Errors, with messages for users.

use tonic::Status;

const GRAPHS: &str = "build graphs (LLB), or a Dockerfile or Bake file at a URL";

/// Why a call or a build has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Only BuildKit itself can do this. The text names the feature.
    #[error(
        "Shoal builds with Buildah, which does not support {0}. To use BuildKit, run `docker buildx \
         create --name kit --driver docker-container`, and build with `--builder kit --load`"
    )]
    Unsupported(String),
    /// The client has sent a graph. buildx does so to look for a policy in a remote context, and goes on
    /// only if the error says "not found". The build then checks [`crate::BuildRequest::policy_file`].
    #[error("Dockerfile not found in the request. {}", Error::Unsupported(GRAPHS.to_owned()))]
    Graph,
    /// The client has not followed the protocol, or an option is not valid.
    #[error("{0}")]
    Invalid(String),
    /// A file of the context is not acceptable.
    #[error("invalid build context: {path:?} {why}")]
    File {
        /// Its path in the context.
        path: String,
        /// What is wrong, as a verb phrase.
        why: &'static str,
    },
    /// No session or build has this id. Those of other users do not count.
    #[error("there is no {kind} {id:?}: it has ended, or belongs to another user")]
    Unknown {
        /// `session` or `build`.
        kind: &'static str,
        /// The id that the client has named.
        id: String,
    },
    /// A limit of the node is reached.
    #[error("this node has {limit} {kind}s of BuildKit clients already: try again later")]
    TooMany {
        /// What is limited.
        kind: &'static str,
        /// The limit.
        limit: usize,
    },
    /// The client has answered with an error, or has disconnected.
    #[error("cannot get the build's input from the client: {0}")]
    Client(String),
    /// The client is connected, but does not answer.
    #[error("the client has sent nothing for {} seconds", crate::grpc::MAX_SILENCE.as_secs())]
    Stalled,
    /// The build itself has failed.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    pub(crate) fn file(path: &[u8], why: &'static str) -> Error {
        Error::File { path: String::from_utf8_lossy(path).into_owned(), why }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        Error::Client(status.message().to_owned())
    }
}

impl From<Error> for Status {
    /// buildx prints the name of any other code before the message, and retries some.
    fn from(error: Error) -> Status {
        Status::unknown(shoal_common::shortened(&error.to_string()))
    }
}
