//! Clients of the managers: some write and read, one changes the cluster.

use crate::{
    history::{Rule, WriteRequest},
    shared::{Shared, client_name, manager_name},
    wire::{Answer, Connections, Failure, Order, Request},
};
use std::{collections::BTreeMap, future::pending, rc::Rc, time::Duration};
use tokio::time::{sleep, timeout};

/// Limits in milliseconds for the random timeout of each request. A client with a short timeout
/// soon tries other managers, and finds a new leader while others still ask the old one.
const ANSWER_TIMEOUT_MS: [u64; 3] = [200, 600, 3000];

/// Round trips that are added where the managers are far apart.
const FAR_ROUND_TRIPS: u32 = 3;

/// Percentage of reads among a client's requests. Some clients read nearly always, and so do not
/// notice a leader whose writes hang because another one leads.
const READS: [u64; 2] = [20, 96];

/// The same where the managers are far apart. A client makes fewer requests there, and must still
/// write several times at the end.
const FAR_READS: [u64; 2] = [20, 60];

/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(20);

/// Longest pause between two requests of a client, in milliseconds.
const THINK_MS: u64 = 60;

/// Most objects created at once.
const MAX_OBJECTS: u64 = 4;

/// Attempts to execute an order before it is abandoned.
const ATTEMPTS: u32 = 40;

/// Sends requests to the leader, which it finds by trying.
struct ManagerClient {
    shared: Rc<Shared>,
    connections: Connections,
    /// The last known leader.
    at: usize,
}

impl ManagerClient {
    fn new(shared: Rc<Shared>) -> ManagerClient {
        ManagerClient { shared, connections: Connections::default(), at: 0 }
    }

    /// Makes one attempt, and returns the answer if there was one.
    async fn ask(&mut self, request: &Request) -> Option<Answer> {
        let asked = manager_name(self.at);
        let [min, middle, max] = ANSWER_TIMEOUT_MS;
        let answer_timeout = Duration::from_millis(match request {
            Request::Order(_) => max + 2000,
            _ if self.shared.below(2) == 0 => min + self.shared.below(middle - min),
            _ => min + self.shared.below(max - min),
        });
        let far = self.shared.round_trip.unwrap_or_default() * FAR_ROUND_TRIPS;
        let answer = timeout(answer_timeout + far, self.connections.ask(&asked, request)).await;
        let answer = answer.ok().and_then(Result::ok);
        let failure = match &answer {
            Some(Answer::Made(results)) => results.iter().find_map(|result| result.as_ref().err()),
            Some(Answer::Counted(Err(failure)) | Answer::Done(Err(failure))) => Some(failure),
            Some(_) => None,
            None => Some(&Failure::Refused),
        };
        let leader = |name: &String| name.strip_prefix('m').and_then(|number| number.parse().ok());
        match failure {
            None => {}
            Some(Failure::Refused) if answer.is_some() => {}
            Some(Failure::Leader(name)) => self.at = leader(name).unwrap_or(self.at),
            Some(_) => self.at = self.shared.below(self.shared.disks.len() as u64) as usize,
        }
        if failure.is_some() {
            sleep(PAUSE).await;
        }
        answer
    }
}

/// Writes and reads until the run ends.
pub(crate) async fn run(shared: Rc<Shared>, number: usize) -> turmoil::Result {
    let name = client_name(number);
    let mut manager = ManagerClient::new(shared.clone());
    let (mut next, mut round) = (0, 0);
    let reads = if shared.round_trip.is_some() { FAR_READS } else { READS };
    while !shared.stop.get() {
        sleep(Duration::from_millis(shared.below(THINK_MS))).await;
        if shared.below(100) < reads[number % reads.len()] {
            let began = shared.history.borrow().acknowledged();
            if let Some(Answer::Counted(Ok(seen))) = manager.ask(&Request::Count).await {
                shared.history.borrow_mut().read(&began, &seen);
            }
            continue;
        }
        round += 1;
        let ids: Vec<String> =
            (next..next + 1 + shared.below(MAX_OBJECTS)).map(|n| format!("{name}-{n}")).collect();
        next += ids.len() as u64;
        write(&mut manager, &name, round, ids).await;
        shared.rounds.borrow_mut().insert(name.clone(), round);
    }
    shared.finished.set(shared.finished.get() + 1);
    pending().await
}

/// Creates objects at once, and repeats the requests whose result is unknown until all objects
/// exist.
async fn write(manager: &mut ManagerClient, client: &str, round: u64, ids: Vec<String>) {
    let shared = manager.shared.clone();
    let first = {
        let mut history = shared.history.borrow_mut();
        let write_requests = history.write_requests.entry(client.to_owned()).or_default();
        let write_request = |id: &String| WriteRequest {
            id: id.clone(),
            round,
            version: None,
            attempt: 0,
            there: false,
        };
        let first = write_requests.len();
        write_requests.extend(ids.iter().map(write_request));
        first
    };
    let mut missing: Vec<(usize, String)> = (first..).zip(ids).collect();
    let mut attempt = 0;
    while !missing.is_empty() {
        attempt += 1;
        let request = Request::Make(missing.iter().map(|(_, id)| id.clone()).collect());
        let Some(Answer::Made(results)) = manager.ask(&request).await else {
            continue;
        };
        let mut left = Vec::new();
        for ((at, id), result) in missing.into_iter().zip(results) {
            let mut history = shared.history.borrow_mut();
            match result {
                Ok(version) => {
                    history.mix(&format!("{id} {version}"));
                    record_present(
                        &mut history.write_requests,
                        client,
                        at,
                        Some((version, attempt)),
                    );
                    history.figures.writes += 1;
                }
                // An earlier attempt without an answer was successful.
                Err(Failure::Refused) if attempt > 1 => {
                    record_present(&mut history.write_requests, client, at, None);
                    history.figures.writes += 1;
                }
                Err(Failure::Refused) => {
                    history.violate(
                        Rule::Acknowledged,
                        format!("{id} is there before it was asked for"),
                    );
                    record_present(&mut history.write_requests, client, at, None);
                }
                Err(_) => left.push((at, id)),
            }
        }
        missing = left;
    }
}

fn record_present(
    write_requests: &mut BTreeMap<String, Vec<WriteRequest>>,
    client: &str,
    at: usize,
    acknowledged: Option<(u64, u32)>,
) {
    if let Some(write_request) =
        write_requests.get_mut(client).and_then(|write_requests| write_requests.get_mut(at))
    {
        write_request.there = true;
        if let Some((version, attempt)) = acknowledged {
            (write_request.version, write_request.attempt) = (Some(version), attempt);
        }
    }
}

/// Executes orders, each until it is done or seems impossible.
pub(crate) async fn administrate(shared: Rc<Shared>) -> turmoil::Result {
    let mut manager = ManagerClient::new(shared.clone());
    loop {
        let order = shared.orders.borrow_mut().pop_front();
        shared.order_in_progress.set(order.is_some());
        match order {
            Some(order) => execute(&mut manager, order).await,
            None => sleep(PAUSE).await,
        }
    }
}

async fn execute(manager: &mut ManagerClient, order: Order) {
    let shared = manager.shared.clone();
    let mut reason = String::new();
    for _ in 0..ATTEMPTS {
        // A leader that is to be removed transfers its leadership first; the next leader removes
        // it.
        let own = matches!(&order, Order::Remove(name) if *name == manager_name(manager.at));
        let request = if own { Order::TransferLeadership } else { order.clone() };
        match manager.ask(&Request::Order(request)).await {
            Some(Answer::Done(Ok(()))) if !own => return record_done(&shared, &order),
            Some(Answer::Done(Err(failure))) => reason = format!("{failure:?}"),
            Some(_) => sleep(PAUSE).await,
            None => reason = "no answer".to_owned(),
        }
        if matches!(order, Order::TransferLeadership | Order::RotateKey)
            && !reason.starts_with("Leader")
        {
            break;
        }
    }
    shared.note(format!("{order:?} is abandoned: {reason}"));
}

fn record_done(shared: &Shared, order: &Order) {
    shared.note(format!("{order:?} is done"));
    if let Order::Remove(name) = order {
        let number = name.strip_prefix('m').and_then(|number| number.parse::<usize>().ok());
        shared.removed.borrow_mut().extend(number);
    }
    if matches!(order, Order::Remove(_) | Order::Add(_)) {
        shared.history.borrow_mut().figures.members += 1;
    }
}
