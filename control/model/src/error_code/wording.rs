//! Derives codes from the messages of Docker, which sends none. No other module decides by the wording
//! of an API error.
use super::ErrorCode;

/// The specific code for a message, if there is one.
pub(super) fn code_of(status: u16, message: &str) -> Option<ErrorCode> {
    let begins = |text| message.starts_with(text);
    let has = |text| message.contains(text);
    let code = match status {
        404 if message == "page not found" => ErrorCode::NoSuchRoute,
        404 if begins("No such image") => ErrorCode::NoSuchImage,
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
    fn dockers_messages_have_their_codes() {
        for (status, message, code) in [
            (400, "could not find the system's IP address", NoAdvertiseAddress),
            (404, "page not found", NoSuchRoute),
            (404, "No such image: web:1", NoSuchImage),
            (500, "rpc error: code = Unknown desc = update out of sequence", OutOfSequence),
            (503, "This node is not a swarm manager. Worker nodes can't be used", NotAManager),
        ] {
            assert_eq!(code_of(status, message), Some(code), "{message}");
        }
        assert_eq!(code_of(404, "service page not found"), None);
    }
}
