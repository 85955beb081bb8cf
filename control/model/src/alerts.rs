//! Alerts: findings that the managers send to receivers outside the cluster.
use crate::{Content, Finding, RecordKind, Severity, Timestamp};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The receivers, by name.
pub const RECEIVERS: RecordKind<Receiver> = RecordKind::new("alert-receivers");
/// The alerts that each receiver has got and that have not ended, by its name.
pub const DELIVERED: RecordKind<Vec<Alert>> = RecordKind::new("alert-deliveries");
/// One record with an empty key.
pub const MUTES: RecordKind<Mutes> = RecordKind::new("alert-mutes");

/// Until when each fault or object is muted.
pub type Mutes = BTreeMap<String, Timestamp>;

/// What a receiver expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReceiverKind {
    /// The body of Alertmanager's webhooks.
    Webhook,
    /// A topic of ntfy.
    Ntfy,
    /// The API of Alertmanager.
    Alertmanager,
    /// Regular requests, whose absence it reports.
    Heartbeat,
}

/// Where alerts go.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Receiver {
    /// What it expects.
    pub kind: ReceiverKind,
    /// Such URLs contain their credentials, so no response and no log has it.
    #[serde(rename = "URL")]
    pub url: Content,
    /// The least severity that it gets.
    pub severity: Severity,
    /// Seconds for which a finding has to last. For a heartbeat, those between two requests.
    pub delay: u32,
}

/// A finding that was sent.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Alert {
    /// Its `since` is set, and stays the same until its end.
    pub finding: Finding,
    /// When it was last sent.
    pub sent: Timestamp,
}

/// A user's call. The response is the JSON of an [`AlertOverview`].
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertCall {
    /// Changes nothing.
    List,
    /// Adds or replaces the receiver of this name.
    Add(String, Receiver),
    /// Removes one.
    Remove(String),
    /// Sends one a message.
    Test(String),
    /// Mutes a fault or an object for this time. Zero ends that.
    Mute(String, Duration),
}

/// The receivers and mutes, as the API shows them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AlertOverview {
    /// In the order of their names.
    pub receivers: Vec<ReceiverStatus>,
    /// Those that have not ended.
    pub mutes: Mutes,
}

/// A receiver without its URL.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ReceiverStatus {
    /// Its name.
    pub name: String,
    /// As in [`Receiver`].
    pub kind: ReceiverKind,
    /// As in [`Receiver`].
    pub severity: Severity,
    /// As in [`Receiver`].
    pub delay: u32,
    /// Number of its alerts that have not ended.
    pub firing: usize,
    /// Why the last request has failed.
    pub error: String,
}
