//! Why a specification is refused, in Docker's wording where Docker has one.

use shoal_containers::RuntimeError;
use shoal_model::docker::MountType;

/// Why a part of a request cannot become a part of a container.
#[derive(Debug, thiserror::Error)]
pub enum SpecError {
    /// It is invalid on every node.
    #[error("{0}")]
    Invalid(String),
    /// Docker has this type of mount, and this version has not.
    #[error("a mount of type \"{0}\" is not supported in this version")]
    MountType(MountType),
    /// The same for an option of a tmpfs.
    #[error("the tmpfs option {0:?} is not supported in this version")]
    TmpfsOption(String),
    /// An entry of `/etc/hosts` stands for the host, which has no address that containers reach.
    #[error("unable to derive the IP value for host-gateway")]
    NoGateway,
    /// The container runtime returned an error.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
}
