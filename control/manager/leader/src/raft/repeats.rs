//! Shortens heartbeats. They are identical until the log changes, so an empty message on a stream of
//! entries stands for the previous message. The store never sends an empty one. Pure.

/// The response header by which a manager announces that it expands empty messages. Managers
/// without it get every message in full.
pub(super) const HEADER: &str = "shoal-repeats";

/// The longest message that can be repeated, in bytes. Both ends must use the same limit. A heartbeat
/// has about 90.
const MAX_REPEATED: usize = 256;

/// The previous message of a stream, if it was short. Each end keeps its own copy.
#[derive(Default)]
pub(super) struct LastMessage(Vec<u8>);

impl LastMessage {
    /// Returns what to send for `message`.
    pub(super) fn shorten(&mut self, message: Vec<u8>) -> Vec<u8> {
        if message == self.0 {
            return Vec::new();
        }
        self.remember(&message);
        message
    }

    /// Returns the message that `received` stands for.
    pub(super) fn expand(&mut self, received: Vec<u8>) -> Vec<u8> {
        if received.is_empty() {
            return self.0.clone();
        }
        self.remember(&received);
        received
    }

    fn remember(&mut self, message: &[u8]) {
        self.0.clear();
        if message.len() <= MAX_REPEATED {
            self.0.extend_from_slice(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_immediate_repeat_of_a_short_message_is_sent_empty() {
        let mut sender = LastMessage::default();
        let mut receiver = LastMessage::default();
        let mut lengths = Vec::new();
        for (byte, length) in [(1, 90), (1, 90), (1, 90), (2, 90), (3, 300), (3, 300), (2, 90)] {
            let message = vec![byte; length];
            let sent = sender.shorten(message.clone());
            lengths.push(sent.len());
            assert_eq!(receiver.expand(sent), message);
        }
        assert_eq!(lengths, [90, 0, 0, 90, 300, 300, 90]);
    }

    #[test]
    fn a_repeat_without_a_previous_message_stays_empty() {
        assert!(LastMessage::default().expand(Vec::new()).is_empty());
    }
}
