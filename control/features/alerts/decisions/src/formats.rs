//! The requests that each kind of receiver expects. Texts of users are only in bodies.
use super::{Chat, Message, REFRESH};
use serde_json::{Value, json};
use shoal_decisions::utc;
use shoal_model::{Fault, Finding, Severity, Timestamp, alerts::ReceiverKind, row_digest};

/// ntfy turns a body of more than 4,096 bytes into an attachment.
const MAX_SUMMARY: usize = 4_000;
/// Alertmanager keeps an alert for this many missed refreshes, as during a change of the leader.
const MISSED: u32 = 5;
/// Go's zero time, with which Alertmanager's webhooks say that an alert goes on.
const NO_END: &str = "0001-01-01T00:00:00Z";

/// A request to a receiver's URL.
#[derive(Debug, Default)]
pub struct Request {
    /// What the URL's path has to end with.
    pub path: &'static str,
    /// Its headers.
    pub headers: Vec<(&'static str, String)>,
    /// The body of a `POST`. `None` for a `GET`.
    pub body: Option<String>,
}

/// The request with a message of this cluster for the receiver of this name. `chat` is the service
/// behind a webhook.
pub fn request(
    (name, kind): (&str, ReceiverKind),
    chat: Option<Chat>,
    cluster: &str,
    message: &Message,
    now: Timestamp,
) -> Request {
    let Message { firing, resolved } = message;
    let alerts = |open_end: String| -> Vec<Value> {
        let firing = firing.iter().map(|one| alert(cluster, one, "firing", &open_end));
        firing
            .chain(resolved.iter().map(|one| alert(cluster, one, "resolved", &utc(now))))
            .collect()
    };
    let posted = |path: &'static str, body: Value| Request {
        path,
        headers: vec![("content-type", "application/json".to_owned())],
        body: Some(body.to_string()),
    };
    match kind {
        ReceiverKind::Heartbeat => Request::default(),
        ReceiverKind::Alertmanager => {
            posted("/api/v2/alerts", alerts(utc(now.after(REFRESH * MISSED))).into())
        }
        ReceiverKind::Webhook => {
            let body = json!({
                "version": "4",
                "groupKey": cluster,
                "truncatedAlerts": 0,
                "status": if firing.is_empty() { "resolved" } else { "firing" },
                "receiver": name,
                "groupLabels": { "cluster": cluster },
                "commonLabels": { "cluster": cluster },
                "commonAnnotations": {},
                "externalURL": "",
                "alerts": alerts(NO_END.to_owned()),
                // Slack shows this field, and reads angle brackets in it as links and mentions.
                "text": summary(message).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
            });
            match chat {
                Some(chat) => posted("", chat.body(message, body)),
                None => posted("", body),
            }
        }
        ReceiverKind::Ntfy => {
            let priority = match firing.iter().map(|one| one.severity).min() {
                Some(Severity::Critical) => "urgent",
                Some(Severity::Warning) => "high",
                _ => "default",
            };
            let title = format!("Shoal: {} firing, {} resolved", firing.len(), resolved.len());
            let headers = vec![("title", title), ("priority", priority.to_owned())];
            Request { path: "", headers, body: Some(summary(message)) }
        }
    }
}

fn alert(cluster: &str, finding: &Finding, status: &str, end: &str) -> Value {
    let Finding { severity, object, what, remedy, .. } = finding;
    let fault = name_of(finding.fault);
    json!({
        "status": status,
        "labels": { "alertname": fault, "object": object, "severity": severity, "cluster": cluster },
        "annotations": {
            "summary": format!("{object}: {what}"),
            "description": remedy,
            "runbook": reference(finding.fault),
        },
        "startsAt": utc(finding.since.unwrap_or_default()),
        "endsAt": end,
        "fingerprint": format!("{:016x}", row_digest(format!("{cluster} {fault} {object}").as_bytes())),
    })
}

fn summary(message: &Message) -> String {
    cut(&paragraphs(message).join("\n\n"), MAX_SUMMARY)
}

/// The text of each alert.
pub(super) fn paragraphs(message: &Message) -> Vec<String> {
    let firing = message.firing.iter().map(|finding| {
        let Finding { severity, fault, object, what, remedy, .. } = finding;
        let severity = severity.as_str().to_uppercase();
        format!("{severity} {object}: {what}\nRemedy: {remedy}\nMore: {}", reference(*fault))
    });
    let resolved = message.resolved.iter();
    let resolved = resolved.map(|one| format!("RESOLVED {}: {}", one.object, name_of(one.fault)));
    firing.chain(resolved).collect()
}

/// The command that prints a fault's entry in the findings reference.
fn reference(fault: Fault) -> String {
    format!("shoal status --explain {}", name_of(fault))
}

pub(super) fn name_of(fault: Fault) -> String {
    json!(fault).as_str().unwrap_or_default().to_owned()
}

pub(super) fn cut(text: &str, bytes: usize) -> String {
    match text.len() > bytes {
        true => format!("{}…", &text[..text.floor_char_boundary(bytes)]),
        false => text.to_owned(),
    }
}
