//! Errors of registries, with messages for users: Docker's words where clients look for them, and
//! the remedy.

use std::sync::Arc;
use std::time::Duration;

use shoal_images::ImageError;

/// Why a request to a registry failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RegistryError {
    /// The repository exists, but not the tag or digest.
    #[error("manifest for {image} not found: manifest unknown: check the image's name and tag")]
    NotFound {
        /// The image as Docker prints it.
        image: String,
    },
    /// The repository does not exist, or this user has no access. Registries do not say which.
    #[error(
        "pull access denied for {repository}, repository does not exist or may require 'docker login': \
         {reason}; check the name, log in, and give services their credentials by --with-registry-auth"
    )]
    Denied {
        /// The repository as Docker prints it.
        repository: String,
        /// The registry's reason.
        reason: String,
    },
    /// This user may not push to the repository.
    #[error(
        "{reason}: {repository} cannot be pushed; check the name, and log in as a user who may write to it"
    )]
    PushDenied {
        /// The repository as Docker prints it.
        repository: String,
        /// The registry's reason.
        reason: String,
    },
    /// No stored image has a name in this repository. The message is Docker's.
    #[error("An image does not exist locally with the tag: {repository}")]
    NoSuchRepository {
        /// The repository as Docker prints it.
        repository: String,
    },
    /// No stored image has this name. The message is Docker's.
    #[error("tag does not exist: {image}")]
    NoSuchTag {
        /// The image as Docker prints it.
        image: String,
    },
    /// A push by digest. The message is Docker's.
    #[error("cannot push a digest reference")]
    PushByDigest,
    /// The registry cannot be searched.
    #[error(
        "registry {registry} has no search (/v1/search): look up its images in its own user interface"
    )]
    NoSearch {
        /// The registry.
        registry: String,
    },
    /// User or password is wrong.
    #[error("{registry}: {reason}: check user and password, and log in again")]
    Unauthorized {
        /// The registry.
        registry: String,
        /// The registry's reason.
        reason: String,
    },
    /// Too many requests.
    #[error(
        "toomanyrequests: {registry} limits requests: {reason}; {}log in to raise the limit, or use a mirror \
         (--registry-mirror)",
        wait(.retry)
    )]
    RateLimited {
        /// The registry.
        registry: String,
        /// The registry's reason.
        reason: String,
        /// When to try again, if the registry sent that.
        retry: Option<Duration>,
    },
    /// The image exists only for other platforms.
    #[error(
        "no matching manifest for {wanted} in the manifest list entries: {image} is available for {found}; \
         choose another image, or restrict the service to such nodes by a constraint"
    )]
    Platform {
        /// The image as Docker prints it.
        image: String,
        /// The requested platform.
        wanted: String,
        /// The available platforms.
        found: String,
    },
    /// The registry's certificate is not trusted.
    #[error(
        "{registry}: its TLS certificate is not trusted: {reason}; put its CA's certificate into \
         {directory}/{registry}/ca.crt on every node, or name it in --insecure-registry"
    )]
    Certificate {
        /// The registry.
        registry: String,
        /// What is wrong with it.
        reason: String,
        /// Directory of certificates.
        directory: String,
    },
    /// A certificate file of this node cannot be used.
    #[error("{path}: {reason}")]
    CertificateFile {
        /// The file.
        path: String,
        /// What is wrong with it, and the remedy.
        reason: String,
    },
    /// There was no connection, or it broke off repeatedly.
    #[error(
        "cannot reach registry {registry}: {reason}; check the name and the node's network and proxy"
    )]
    Unreachable {
        /// The registry.
        registry: String,
        /// The last failure.
        reason: String,
    },
    /// The registry answered with an error of its own.
    #[error(
        "registry {registry} responded with {status}: {reason}; try again later, or contact the \
         registry's operator"
    )]
    Server {
        /// The registry.
        registry: String,
        /// HTTP status.
        status: u16,
        /// The registry's reason.
        reason: String,
    },
    /// The content does not match its digest, or is not an image.
    #[error("{what} from {registry}: {reason}")]
    Content {
        /// The registry.
        registry: String,
        /// Which part.
        what: String,
        /// What is wrong with it, and the remedy.
        reason: String,
    },
    /// The image store returned an error.
    #[error(transparent)]
    Image(Arc<ImageError>),
}

fn wait(retry: &Option<Duration>) -> String {
    retry.map_or_else(String::new, |wait| format!("try again in {} s, ", wait.as_secs()))
}

impl From<ImageError> for RegistryError {
    fn from(e: ImageError) -> Self {
        Self::Image(Arc::new(e))
    }
}

impl RegistryError {
    /// Whether another address of the same registry may work.
    pub(crate) fn is_of_connection(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }

    /// Whether the image does not exist, or not for this user.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::NotFound { .. } | Self::Denied { .. } | Self::Unauthorized { .. })
    }
}
