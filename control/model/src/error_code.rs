//! Codes by which programs tell errors apart. They travel in a header, so that the messages can
//! remain Docker's.
mod wording;

pub use wording::{UnfitResolver, exit_code_of_start};

/// The header with an error's code.
pub const ERROR_HEADER: &str = "shoal-error";

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// Why a request failed. An error without a specific code has the general one of its status.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum ErrorCode {
            $($(#[$doc])* $variant,)*
        }

        impl ErrorCode {
            const ALL: &[ErrorCode] = &[$(ErrorCode::$variant,)*];

            /// The code as it is sent.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(ErrorCode::$variant => $name,)*
                }
            }
        }
    };
}

codes! {
    /// The request is invalid, or not possible in the present state.
    BadRequest = "bad-request",
    /// A token or an unlock key is missing or wrong.
    Unauthenticated = "unauthenticated",
    /// The request is not allowed.
    Forbidden = "forbidden",
    /// The object does not exist.
    NotFound = "not-found",
    /// The object already exists, is in use or is in another state.
    Conflict = "conflict",
    /// The daemon no longer has the cached files that a build refers to.
    Gone = "gone",
    /// A rate limit was reached.
    TooManyRequests = "too-many-requests",
    /// Any other failure.
    Internal = "internal",
    /// The daemon does not support the feature.
    Unsupported = "unsupported",
    /// A node or the leader does not respond.
    Unavailable = "unavailable",
    /// A disk is full.
    DiskFull = "disk-full",
    /// The body is too long, or has too many objects.
    TooLarge = "too-large",
    /// The host has no address to advertise, or several.
    NoAdvertiseAddress = "no-advertise-address",
    /// One of the proxy's resolvers could not order certificates.
    ResolverUnfit = "resolver-unfit",
    /// The route needs a higher role than the token's.
    RoleRequired = "role-required",
    /// The daemon has no route with this method and path.
    NoSuchRoute = "no-such-route",
    /// The image does not exist.
    NoSuchImage = "no-such-image",
    /// The image was loaded from an archive, and has no manifest digest.
    NoImageDigest = "no-image-digest",
    /// The object has changed since it was read.
    OutOfSequence = "out-of-sequence",
    /// The leader runs a release that lacks this request.
    LeaderLacksCall = "leader-lacks-call",
    /// The request needs a manager.
    NotAManager = "not-a-manager",
    /// `services/check` has found problems in the deployment.
    StackRejected = "stack-rejected",
    /// An archive for `/images/load` omits a layer that the node lacks.
    LayerMissing = "layer-missing",
}

/// An error that another program has sent.
#[derive(Clone, Copy, Debug)]
pub struct ReceivedError<'a> {
    /// The HTTP status.
    pub status: u16,
    /// The value of [`ERROR_HEADER`]. `None` from Docker's daemon or a proxy.
    pub stated_code: Option<&'a str>,
    /// The text for the user.
    pub message: &'a str,
}

impl ReceivedError<'_> {
    /// The error's code. A code that only a newer release knows becomes the general one.
    pub fn code(&self) -> ErrorCode {
        let specific = match self.stated_code {
            Some(stated) => ErrorCode::ALL.iter().copied().find(|code| code.as_str() == stated),
            None => wording::code_of(self.status, self.message),
        };
        specific.unwrap_or(ErrorCode::of_status(self.status))
    }
}

impl ErrorCode {
    /// The general code for an HTTP status.
    pub fn of_status(status: u16) -> ErrorCode {
        match status {
            401 => ErrorCode::Unauthenticated,
            403 => ErrorCode::Forbidden,
            404 => ErrorCode::NotFound,
            409 => ErrorCode::Conflict,
            410 => ErrorCode::Gone,
            429 => ErrorCode::TooManyRequests,
            501 => ErrorCode::Unsupported,
            503 => ErrorCode::Unavailable,
            507 => ErrorCode::DiskFull,
            413 => ErrorCode::TooLarge,
            _ if (400..500).contains(&status) => ErrorCode::BadRequest,
            _ => ErrorCode::Internal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code_of_404(stated_code: Option<&str>) -> ErrorCode {
        ReceivedError { status: 404, stated_code, message: "page not found" }.code()
    }

    #[test]
    fn the_api_reference_lists_every_code() {
        let reference = include_str!("../../../docs/reference/api.md");
        for code in ErrorCode::ALL {
            assert!(reference.contains(&format!("\n| `{}` |", code.as_str())), "{code:?}");
        }
    }

    #[test]
    fn a_stated_code_wins_over_the_wording() {
        for code in ErrorCode::ALL {
            assert_eq!(code_of_404(Some(code.as_str())), *code);
        }
    }

    #[test]
    fn an_unknown_code_becomes_the_general_one() {
        assert_eq!(code_of_404(Some("new")), ErrorCode::NotFound);
    }

    #[test]
    fn the_wording_decides_without_a_code() {
        assert_eq!(code_of_404(None), ErrorCode::NoSuchRoute);
    }
}
