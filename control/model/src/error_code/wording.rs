//! Derives codes from the messages of Docker and of Shoal 0.6.0, which send none. No other module
//! decides by the wording of an API error.
use super::ErrorCode;

/// The specific code for a message, if there is one.
pub(super) fn code_of(status: u16, message: &str) -> Option<ErrorCode> {
    let begins = |text| message.starts_with(text);
    let has = |text| message.contains(text);
    let code = match status {
        // This comes first, since it quotes the messages of the problems.
        _ if begins("the stack cannot be deployed:") => ErrorCode::StackRejected,
        200 if has("is missing from the archive") => ErrorCode::LayerMissing,
        400 if begins("a check takes at most") || has("the request's body is longer than") => {
            ErrorCode::TooLarge
        }
        400 if UnfitResolver::named_in(message).is_some() => ErrorCode::ResolverUnfit,
        403 if has(" needs the role ") => ErrorCode::RoleRequired,
        404 if message == "page not found" => ErrorCode::NoSuchRoute,
        404 if begins("No such image") => ErrorCode::NoSuchImage,
        404 if has("loaded from an archive") => ErrorCode::NoImageDigest,
        501 if has("does not know the call") => ErrorCode::LeaderLacksCall,
        503 if begins("This node is not a swarm manager")
            || begins("This node is not part of a swarm") =>
        {
            ErrorCode::NotAManager
        }
        // Docker's releases differ in the status of these.
        _ if message.ends_with("update out of sequence") => ErrorCode::OutOfSequence,
        _ if has("could not choose an IP address to advertise")
            || has("could not find the system's IP address") =>
        {
            ErrorCode::NoAdvertiseAddress
        }
        _ => return None,
    };
    Some(code)
}

/// Docker's exit code for a container that did not start: 127 for a command that does not exist, 126
/// for one that cannot be run, 125 for all else. Docker's client finds these words in any error, so no
/// code can replace them.
pub fn exit_code_of_start(message: &str) -> u8 {
    let has = |words: [&str; 2]| words.iter().any(|words| message.contains(words));
    if has(["executable file not found", "no such file or directory"]) {
        127
    } else if has(["permission denied", "is a directory"]) {
        126
    } else {
        125
    }
}

/// What an error with the code [`ErrorCode::ResolverUnfit`] is about.
#[derive(Clone, Copy, Debug)]
pub struct UnfitResolver<'a> {
    /// The resolver's name.
    pub name: &'a str,
    /// Why it cannot order certificates.
    pub cause: &'a str,
}

impl<'a> UnfitResolver<'a> {
    /// Finds the resolver that a message names.
    pub fn named_in(message: &'a str) -> Option<Self> {
        let (name, cause) = message.strip_prefix("resolver ")?.split_once(" cannot order: ")?;
        Some(UnfitResolver { name, cause })
    }
}

#[cfg(test)]
mod tests {
    use super::{ErrorCode::*, *};

    #[test]
    fn the_messages_of_the_previous_release_have_their_codes() {
        for (status, message, code) in [
            (200, "layer a: a/layer.tar is missing from the archive; copy it again", LayerMissing),
            (400, "a check takes at most 2000 objects", TooLarge),
            (400, "the request's body is longer than 1048576 bytes", TooLarge),
            (400, "resolver le cannot order: no program", ResolverUnfit),
            (400, "could not find the system's IP address", NoAdvertiseAddress),
            (403, "not allowed for the viewer v: GET /a needs the role admin", RoleRequired),
            (404, "page not found", NoSuchRoute),
            (404, "No such image: web:1", NoSuchImage),
            (
                404,
                "no manifest digest is known for a: it was loaded from an archive",
                NoImageDigest,
            ),
            (404, "the stack cannot be deployed:\n  it was loaded from an archive", StackRejected),
            (500, "rpc error: code = Unknown desc = update out of sequence", OutOfSequence),
            (501, "this manager does not know the call: unknown variant", LeaderLacksCall),
            (503, "This node is not a swarm manager. Worker nodes can't be used", NotAManager),
        ] {
            assert_eq!(code_of(status, message), Some(code), "{message}");
        }
        assert_eq!(code_of(404, "service page not found"), None);
    }
}
