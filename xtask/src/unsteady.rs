//! The only tests that get a second try. A race shows under load and passes alone, so any other
//! failure fails the run.
//!
//! A test belongs here only if its claim is about real time, and a busy machine can break that claim
//! without a fault of Shoal's or of the test's.

/// A test that may fail once.
pub(crate) struct Unsteady {
    /// Its program, as named in the headings of a run.
    pub(crate) program: &'static str,
    pub(crate) test: &'static str,
    reason: &'static str,
}

const CLUSTER: &str = "tests: cluster (test)";
const ONE_SECOND: &str = "it takes a request of a second for a lost packet, and a machine on which \
                          daemons start beside other clusters can delay one for as long";

pub(crate) const UNSTEADY: &[Unsteady] = &[
    Unsteady {
        program: CLUSTER,
        test: "overlay::nothing_is_interrupted_while_every_daemon_restarts",
        reason: ONE_SECOND,
    },
    Unsteady {
        program: CLUSTER,
        test: "overlay::nothing_is_interrupted_while_every_node_is_upgraded_and_back",
        reason: ONE_SECOND,
    },
    Unsteady {
        program: CLUSTER,
        test: "overlay::nothing_is_interrupted_while_a_node_changes_its_cipher",
        reason: ONE_SECOND,
    },
    Unsteady {
        program: CLUSTER,
        test: "metrics::connections_bytes_tasks_and_the_overlay_are_counted",
        reason: "it counts connections exactly, and one whose backend answers late moves to another \
                 backend and counts twice",
    },
    Unsteady {
        program: CLUSTER,
        test: "far::far_nodes_join_keep_their_leader_roll_an_update_and_replace_a_lost_leader",
        reason: "it limits an election to a number of round trips, and its links are processes, whose \
                 round trips grow when they wait for a CPU",
    },
    Unsteady {
        program: CLUSTER,
        test: "vip::requests_through_the_vip_reach_every_task_evenly",
        reason: "its requests take about 2 s, and a task whose answer to one SYN is late is ejected \
                 for as long",
    },
];

/// Returns the reason for which a test gets a second try, if it does.
pub(crate) fn reason(program: &str, test: &str) -> Option<&'static str> {
    let entry = UNSTEADY.iter().find(|entry| entry.program == program && entry.test == test)?;
    Some(entry.reason)
}

impl Unsteady {
    /// Returns what is wrong with this entry. `tests` are all those of its program.
    pub(crate) fn fault(&self, tests: &[String]) -> Option<String> {
        let fault = if self.reason.trim().is_empty() {
            "has no reason"
        } else if !tests.iter().any(|test| test == self.test) {
            "is no test"
        } else {
            return None;
        };
        Some(format!("{}: {} {fault}: change its entry in {}", self.program, self.test, file!()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listed_test_of_the_listed_program_gets_a_second_try() {
        let listed = &UNSTEADY[0];
        assert_eq!(reason(listed.program, listed.test), Some(listed.reason));
        assert_eq!(reason("control/cores: shoal_cores (lib)", listed.test), None);
        assert_eq!(reason(listed.program, "overlay::nothing_is_interrupted"), None);
    }

    #[test]
    fn an_entry_needs_a_reason_and_the_whole_name_of_a_test() {
        let fault =
            |test, reason| Unsteady { program: "a", test, reason }.fault(&["vip::even".to_owned()]);
        assert_eq!(fault("vip::even", "it measures time"), None);
        assert!(fault("vip::even", " ").unwrap().starts_with("a: vip::even has no reason"));
        assert!(fault("vip::", "it measures time").unwrap().starts_with("a: vip:: is no test"));
    }
}
