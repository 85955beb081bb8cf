//! Sends alerts. Each manager has one tokio task for it: the leader sends the cluster's findings and
//! the heartbeats, and any manager says that it has lost the quorum.
mod calls;
mod delivery;

use delivery::Delivery;
use futures_util::future::join_all;
use parking_lot::Mutex;
use shoal_alert_decisions::{Alerter, Message};
use shoal_common::{JsonFile, OnDamage, boxed};
use shoal_decisions::quorum_lost;
use shoal_manager::{
    Manager, clock, edit,
    feature::{ManagerPart, Pacer, Reply},
};
use shoal_model::{
    ClusterStatus, ControlCall, Fault, Finding, Severity, Timestamp,
    alerts::{DELIVERED, MUTES, RECEIVERS, Receiver, ReceiverKind},
};
use std::{collections::BTreeMap, fs, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Time between two looks at the status: a quarter of the shortest delay, within these bounds.
const INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(15)];

pub(crate) fn create() -> Arc<dyn ManagerPart> {
    Arc::new(Alerts { errors: Mutex::default() })
}

struct Alerts {
    /// Why the last request to a receiver has failed, by the receiver's name.
    errors: Mutex<BTreeMap<String, String>>,
}

#[boxed]
impl ManagerPart for Alerts {
    async fn run(self: Arc<Self>, manager: Manager, stop: CancellationToken) {
        run(Sender { manager, alerts: self }, stop).await;
    }

    async fn call(self: Arc<Self>, manager: &Manager, call: ControlCall) -> Option<Reply> {
        let ControlCall::Alert(call) = call else { return None };
        let sender = Sender { manager: manager.clone(), alerts: self };
        Some(sender.handle(call).await)
    }

    fn findings(&self, _manager: &Manager, _now: Timestamp) -> Vec<Finding> {
        let finding = |(name, error): (&String, &String)| Finding {
            severity: Severity::Warning,
            fault: Fault::AlertFailed,
            object: format!("receiver {name}"),
            what: format!("requests to it fail: {error}"),
            remedy: format!(
                "repair it, or add it again with the right URL, and then try it: `shoal alert test {name}`"
            ),
            since: None,
        };
        self.errors.lock().iter().map(finding).collect()
    }
}

/// Sends messages for the task, or for one call.
struct Sender {
    manager: Manager,
    alerts: Arc<Alerts>,
}

/// What a manager knows of one receiver.
#[derive(Default)]
struct Channel {
    /// The cluster's alerts, with the term in which this manager has read them.
    led: Option<(u64, Alerter)>,
    /// The alert about the quorum. It is kept in a file, since the store takes nothing then.
    own: Option<Alerter>,
    beaten: Option<Instant>,
}

/// What one round has found.
struct Sight {
    /// Only the leader has it, with its term.
    cluster: Option<(u64, ClusterStatus)>,
    own: ClusterStatus,
    elapsed: Duration,
}

async fn run(sender: Sender, stop: CancellationToken) {
    let rounds = async {
        let (mut channels, mut looked) = (BTreeMap::<String, Channel>::new(), Instant::now());
        let mut pacer = Pacer::new(sender.manager.store().watch());
        let mut is_idle = false;
        loop {
            if is_idle {
                pacer.next_round(INTERVALS[0], is_idle).await;
            } else {
                // The delays below need whole intervals, and a shared tick can come sooner.
                sleep(INTERVALS[0]).await;
            }
            let receivers = sender.receivers();
            is_idle = receivers.is_empty();
            channels = receivers
                .keys()
                .map(|it| (it.clone(), channels.remove(it).unwrap_or_default()))
                .collect();
            sender.alerts.errors.lock().retain(|name, _| receivers.contains_key(name));
            let delay = receivers.values().map(|one| Duration::from_secs(one.delay.into())).min();
            if delay.is_none_or(|delay| looked.elapsed() < INTERVALS[1].min(delay / 4)) {
                continue;
            }
            let sight = sender.look(std::mem::replace(&mut looked, Instant::now()).elapsed()).await;
            let mut served = Vec::new();
            for ((name, receiver), channel) in receivers.iter().zip(channels.values_mut()) {
                served.push(sender.serve(name, receiver, channel, &sight));
            }
            join_all(served).await;
        }
    };
    stop.run_until_cancelled(rounds).await;
}

impl Sender {
    fn receivers(&self) -> BTreeMap<String, Receiver> {
        self.manager.store().read(|state| {
            RECEIVERS.entries(state).into_iter().map(|(name, one)| (name.to_owned(), one)).collect()
        })
    }

    async fn look(&self, elapsed: Duration) -> Sight {
        let control = self.manager.control();
        let term = self.manager.store().leadership().borrow().term;
        let (cluster, lost) = match control.catch_up().await {
            Ok(()) => (self.manager.cluster_status().map(|status| (term, status)), None),
            Err(_) => (
                None,
                Some(quorum_lost(&control.contact_managers().await, control.leaderless_since())),
            ),
        };
        Sight {
            cluster,
            own: ClusterStatus::new(clock::now(), None, Vec::from_iter(lost)),
            elapsed,
        }
    }

    async fn serve(&self, name: &str, receiver: &Receiver, channel: &mut Channel, sight: &Sight) {
        if receiver.kind == ReceiverKind::Heartbeat {
            // Silence must also tell that alerts do not arrive.
            let receivers = self.receivers();
            let alerts =
                |name: &String| receivers.get(name).is_some_and(|it| it.kind != receiver.kind);
            let is_well = sight.cluster.is_some() && !self.alerts.errors.lock().keys().any(alerts);
            let is_due =
                channel.beaten.is_none_or(|at| at.elapsed().as_secs() >= u64::from(receiver.delay));
            if is_well && is_due && self.deliver(name, receiver, &Message::default()).await.is_ok()
            {
                channel.beaten = Some(Instant::now());
            }
            return;
        }
        let file = self.manager.state_path(&format!("alerts-{name}.json"));
        let own = channel.own.get_or_insert_with(|| {
            let sent = JsonFile::new(&file, OnDamage::Ignore).read();
            let sent = sent.unwrap_or_else(|error| error.logged("alerts may be sent again"));
            Alerter::new(sent.unwrap_or_default())
        });
        if self.tell(name, receiver, own, &sight.own, sight.elapsed).await
            && let Err(error) = fs::write(file, serde_json::json!(own.delivered()).to_string())
        {
            tracing::warn!(receiver = name, %error, "cannot save which alerts were sent");
        }
        let Some((term, status)) = &sight.cluster else {
            self.alerts.errors.lock().remove(name);
            return;
        };
        channel.led.take_if(|(of, _)| of != term);
        let (_, alerter) = channel.led.get_or_insert_with(|| {
            let stored = self.manager.store().read(|state| DELIVERED.get(state, name));
            (*term, Alerter::new(stored.ok().flatten().unwrap_or_default()))
        });
        self.tell(name, receiver, alerter, status, sight.elapsed).await;
        // This comes after the request, so a new leader may repeat a message but loses none.
        let stored =
            edit::records(self.manager.store(), |state| match RECEIVERS.bytes(state, name) {
                Some(_) => DELIVERED.put(state, name, &alerter.delivered()),
                None => Ok(Vec::new()),
            });
        if let Err(error) = stored.await {
            tracing::warn!(receiver = name, %error, "cannot store which alerts were sent");
        }
    }

    /// Returns whether the receiver has accepted a message.
    async fn tell(
        &self,
        name: &str,
        receiver: &Receiver,
        alerter: &mut Alerter,
        status: &ClusterStatus,
        elapsed: Duration,
    ) -> bool {
        let mutes = self
            .manager
            .store()
            .read(|state| MUTES.get(state, ""))
            .ok()
            .flatten()
            .unwrap_or_default();
        if let Some(message) = alerter.handle_status(status, elapsed, receiver, &mutes)
            && self.deliver(name, receiver, &message).await.is_ok()
        {
            alerter.handle_delivered(message, status.time_nano);
            return true;
        }
        false
    }

    async fn deliver(
        &self,
        name: &str,
        receiver: &Receiver,
        message: &Message,
    ) -> Result<(), String> {
        let sent = self.send(name, receiver, message).await;
        let mut errors = self.alerts.errors.lock();
        match &sent {
            Ok(()) => drop(errors.remove(name)),
            Err(error) if errors.insert(name.to_owned(), error.clone()).is_none() => {
                tracing::warn!(receiver = name, error, "cannot send an alert; trying again");
            }
            Err(_) => {}
        }
        sent
    }

    async fn send(&self, name: &str, receiver: &Receiver, message: &Message) -> Result<(), String> {
        Delivery::new(name, receiver, self.manager.cluster_id(), message)?.send().await
    }
}

fn url_of(receiver: &Receiver) -> Result<reqwest::Url, String> {
    let url =
        str::from_utf8(receiver.url.bytes()).ok().and_then(|text| reqwest::Url::parse(text).ok());
    url.filter(|url| ["http", "https"].contains(&url.scheme()))
        .ok_or_else(|| "the receiver needs a URL that begins with http:// or https://".to_owned())
}
