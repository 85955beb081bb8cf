//! The judge of all services that one node calls.
use crate::{Channel, Outcomes, Symptom, Verdicts, service::ServiceJudge};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The time between two decisions while the judge [is busy](Judge::is_busy).
pub const ROUND: Duration = Duration::from_millis(250);
/// Requests that were just sent may become overdue for this long without further traffic.
const AFTERMATH: Duration = Duration::from_secs(2);

/// In each round, call [`Judge::handle_outcomes`] for all new outcomes and then
/// [`Judge::handle_round`], with the same time. The other methods only read.
#[derive(Debug, Default)]
pub struct Judge {
    /// By id. A service that has had no traffic for some minutes is dropped.
    services: BTreeMap<String, ServiceJudge>,
    last_request: Option<Duration>,
}

/// The tasks among which a service's traffic is balanced.
#[derive(Clone, Debug, Default)]
pub struct Lineup<'a> {
    /// Ids of its serving tasks.
    pub tasks: BTreeSet<&'a str>,
    /// Whether affinity or a hash binds its clients to tasks.
    pub is_sticky: bool,
    /// Whether some tasks are meant to get no traffic while nearer ones serve.
    pub prefers_some: bool,
}

/// Something that an operator should know.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trouble {
    /// Id of the service.
    pub service: String,
    /// What is wrong.
    pub kind: TroubleKind,
    /// Since when.
    pub since: Duration,
}

/// The kinds of [`Trouble`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TroubleKind {
    /// A task has been avoided for some time.
    Avoided {
        /// Its id.
        task: String,
        /// Why.
        symptom: Symptom,
    },
    /// Clients give up on most tasks.
    Overloaded {
        /// Where.
        channel: Channel,
    },
    /// Tasks get no work, because callers keep their connections to others.
    Idle {
        /// Their ids.
        tasks: Vec<String>,
    },
}

impl Judge {
    /// Adds what has happened at a task since the last round.
    pub fn handle_outcomes(
        &mut self,
        service: &str,
        task: &str,
        channel: Channel,
        outcomes: &Outcomes,
        now: Duration,
    ) {
        if *outcomes == Outcomes::default() {
            return;
        }
        if outcomes.asked > 0 || outcomes.opened > 0 {
            self.last_request = Some(now);
        }
        self.services.entry(service.to_owned()).or_default().record(task, channel, outcomes, now);
    }

    /// Decides. `lineup` returns the tasks of the service with an id, if that still exists.
    pub fn handle_round<'a>(&mut self, lineup: impl Fn(&str) -> Option<Lineup<'a>>, now: Duration) {
        self.services.retain(|id, service| {
            let Some(lineup) = lineup(id) else { return false };
            service.decide(id, &lineup, now);
            !service.is_empty()
        });
    }

    /// The verdicts in force.
    pub fn verdicts(&self) -> Verdicts {
        let all = self.services.values().flat_map(ServiceJudge::verdicts);
        all.map(|(task, verdict)| (task.to_owned(), verdict)).collect()
    }

    /// What deserves a finding.
    pub fn troubles(&self) -> Vec<Trouble> {
        let all = self.services.iter().flat_map(|(id, service)| {
            let troubles = service.troubles().into_iter();
            troubles.map(|(kind, since)| Trouble { service: id.clone(), kind, since })
        });
        all.collect()
    }

    /// Whether the next round is due after [`ROUND`]. Otherwise a second is soon enough.
    pub fn is_busy(&self, now: Duration) -> bool {
        self.last_request.is_some_and(|last| now < last + AFTERMATH)
    }
}
