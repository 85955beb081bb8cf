//! Limits how often a node may register.
use shoal_model::Timestamp;
use std::{collections::BTreeMap, time::Duration};

/// Window in which registrations are counted (swarmkit's value).
const WINDOW: Duration = Duration::from_secs(8);
/// Maximum number of registrations of a node within the window (swarmkit's value).
const MAX_REGISTRATIONS: u32 = 3;

/// Recent registrations by node. It is bounded by the number of nodes, because unknown nodes are
/// refused earlier.
#[derive(Debug, Default)]
pub struct RegistrationWindow {
    nodes: BTreeMap<String, (Timestamp, u32)>,
    swept: Timestamp,
}

impl RegistrationWindow {
    /// Counts a registration of a node.
    ///
    /// # Errors
    ///
    /// The time to wait, if the node has registered too often.
    pub fn admit(&mut self, node: &str, now: Timestamp) -> Result<(), Duration> {
        if now.since(self.swept) >= WINDOW {
            self.nodes.retain(|_, (first, _)| now.since(*first) < WINDOW);
            self.swept = now;
        }
        let (first, count) = self.nodes.entry(node.to_owned()).or_insert((now, 0));
        if now.since(*first) >= WINDOW {
            (*first, *count) = (now, 0);
        }
        if *count == MAX_REGISTRATIONS {
            return Err(WINDOW.saturating_sub(now.since(*first)));
        }
        *count += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: i64) -> Timestamp {
        Timestamp(ms * 1_000_000)
    }

    #[test]
    fn a_node_may_register_three_times_in_8_seconds_whatever_others_do() {
        let mut registrations = RegistrationWindow::default();
        for ms in [0, 10, 4_000] {
            registrations.admit("n1", at(ms)).unwrap();
        }
        assert_eq!(registrations.admit("n1", at(5_000)), Err(Duration::from_secs(3)));
        registrations.admit("n2", at(5_000)).unwrap();
        assert!(registrations.admit("n1", at(7_999)).is_err());
        registrations.admit("n1", at(8_000)).unwrap();
    }

    #[test]
    fn old_registrations_are_forgotten() {
        let mut registrations = RegistrationWindow::default();
        for n in 0..100 {
            registrations.admit(&format!("n{n}"), at(n)).unwrap();
        }
        registrations.admit("late", at(20_000)).unwrap();
        assert_eq!(registrations.nodes.len(), 1);
    }
}
