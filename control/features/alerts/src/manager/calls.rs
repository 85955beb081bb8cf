//! Users' calls about alerts.
use super::{Sender, url_of};
use serde_json::json;
use shoal_alert_decisions::Message;
use shoal_manager::{clock, edit};
use shoal_model::{
    Change, ControlError, ErrorKind, Finding, State,
    alerts::{
        AlertCall, AlertOverview, DELIVERED, MUTES, Mutes, RECEIVERS, Receiver, ReceiverStatus,
    },
};
use std::time::Duration;

/// Beyond these, further ones are refused.
const MAX_RECEIVERS: usize = 16;
const MAX_MUTES: usize = 256;
const MAX_NAME: usize = 63;

impl Sender {
    pub(super) async fn handle(&self, call: AlertCall) -> Result<String, ControlError> {
        let known = |name: &str| {
            let missing =
                || ControlError::new(ErrorKind::NotFound, format!("no receiver is named {name}"));
            self.receivers().remove(name).ok_or_else(missing)
        };
        match &call {
            AlertCall::List => {}
            AlertCall::Add(name, receiver) => {
                edit::step(self.manager.store(), |state| add(state, name, receiver)).await?
            }
            AlertCall::Remove(name) => {
                known(name)?;
                let removal = |state: &State| {
                    let is_last = RECEIVERS.all(state).len() == 1;
                    let mutes = if is_last { MUTES.remove(state, "") } else { Vec::new() };
                    Ok([RECEIVERS.remove(state, name), DELIVERED.remove(state, name), mutes]
                        .concat())
                };
                edit::step(self.manager.store(), removal).await?;
            }
            AlertCall::Test(name) => self.test_receiver(name, &known(name)?).await?,
            AlertCall::Mute(what, time) => {
                edit::step(self.manager.store(), |state| mute(state, what, *time)).await?
            }
        }
        let errors = self.alerts.errors.lock().clone();
        Ok(self.manager.store().read(|state| {
            let status = |(name, Receiver { kind, severity, delay, .. }): (&str, Receiver)| {
                let firing = DELIVERED.get(state, name).ok().flatten().map_or(0, |all| all.len());
                let error = errors.get(name).cloned().unwrap_or_default();
                ReceiverStatus { name: name.to_owned(), kind, severity, delay, firing, error }
            };
            let receivers = RECEIVERS.entries(state).into_iter().map(status).collect();
            json!(AlertOverview { receivers, mutes: mutes(state) }).to_string()
        }))
    }

    async fn test_receiver(&self, name: &str, receiver: &Receiver) -> Result<(), ControlError> {
        let trial = Finding {
            severity: receiver.severity,
            object: format!("receiver {name}"),
            what: "this is a test".to_owned(),
            remedy: "none is needed".to_owned(),
            since: Some(clock::now()),
            ..Finding::default()
        };
        let sent = self
            .deliver(name, receiver, &Message { firing: vec![trial], resolved: Vec::new() })
            .await;
        sent.map_err(|why| {
            ControlError::new(
                ErrorKind::FailedPrecondition,
                format!("cannot send to {name}: {why}"),
            )
        })
    }
}

fn add(state: &State, name: &str, receiver: &Receiver) -> Result<Vec<Change>, String> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !is_plain || name.len() > MAX_NAME || !name.starts_with(char::is_alphanumeric) {
        return Err(format!(
            "a receiver's name has 1 to {MAX_NAME} letters, digits, dashes, dots and underscores"
        ));
    }
    if RECEIVERS.bytes(state, name).is_none() && RECEIVERS.all(state).len() >= MAX_RECEIVERS {
        return Err(format!("the cluster has {MAX_RECEIVERS} receivers already"));
    }
    url_of(receiver)?;
    RECEIVERS.put(state, name, receiver).map_err(|error| error.to_string())
}

fn mutes(state: &State) -> Mutes {
    let stored = MUTES.get(state, "").ok().flatten().into_iter().flatten();
    stored.filter(|(_, until)| *until > clock::now()).collect()
}

fn mute(state: &State, what: &str, time: Duration) -> Result<Vec<Change>, String> {
    let (mut all, what) = (mutes(state), what.trim().to_lowercase());
    if time.is_zero() {
        all.remove(&what).ok_or_else(|| format!("{what} is not muted"))?;
    } else if all.insert(what, clock::now().after(time)).is_none() && all.len() > MAX_MUTES {
        return Err(format!("{MAX_MUTES} mutes exist already: remove one first"));
    }
    match all.is_empty() {
        true => Ok(MUTES.remove(state, "")),
        false => MUTES.put(state, "", &all).map_err(|error| error.to_string()),
    }
}
