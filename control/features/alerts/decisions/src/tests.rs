use super::*;
use shoal_model::Severity::{self, Critical, Notice, Warning};

const STEP: Duration = Duration::from_secs(15);

#[derive(Default)]
struct Phone {
    alerter: Alerter,
    now: Timestamp,
    mutes: Mutes,
    is_off: bool,
    kind: Option<ReceiverKind>,
}

fn found(severity: Severity, fault: Fault) -> Finding {
    Finding { severity, fault, object: "node Beta".to_owned(), ..Finding::default() }
}

impl Phone {
    /// Returns the numbers of alerts and of ends that it gets in this many steps.
    fn during(&mut self, steps: usize, findings: &[Finding]) -> (usize, usize) {
        let kind = self.kind.unwrap_or(ReceiverKind::Webhook);
        let (receiver, mut got) =
            (Receiver { kind, url: Default::default(), severity: Warning, delay: 60 }, (0, 0));
        for step in 0..steps {
            self.now = self.now.after(STEP);
            let changing = findings
                .iter()
                .map(|one| Finding { what: format!("{step}{}", one.what), ..one.clone() });
            let status = ClusterStatus::new(self.now, None, changing.collect());
            let message = self.alerter.handle_status(&status, STEP, &receiver, &self.mutes);
            if let Some(message) = message.filter(|_| !self.is_off) {
                got = (got.0 + message.firing.len(), got.1 + message.resolved.len());
                self.alerter.handle_delivered(message, self.now);
            }
        }
        got
    }
}

#[test]
fn a_fault_that_lasts_or_flaps_is_sent_once_and_ends_once() {
    let (mut phone, disk) = (Phone::default(), [found(Warning, Fault::DiskFull)]);
    assert_eq!(
        [phone.during(4, &disk), phone.during(20, &[found(Notice, Fault::DiskFull)])],
        [(0, 0); 2]
    );
    let flaps = (0..20).map(|turn| phone.during(2, &disk[..turn % 2]));
    assert_eq!(Vec::from_iter(flaps.filter(|got| *got != (0, 0))), [(1, 0)]);
    assert_eq!(phone.during(99, &[found(Critical, Fault::DiskFull), disk[0].clone()]), (1, 0));
    assert_eq!(
        [phone.during(99, &disk), phone.during(8, &[]), phone.during(99, &[])],
        [(0, 0), (0, 0), (0, 1)]
    );
}

#[test]
fn a_receiver_that_was_away_catches_up_and_a_new_leader_repeats_nothing() {
    let (mut phone, disk) =
        (Phone { is_off: true, ..Phone::default() }, [found(Warning, Fault::DiskFull)]);
    phone.during(9, &disk);
    phone.is_off = false;
    assert_eq!(phone.during(1, &disk), (1, 0));
    phone.alerter = Alerter::new(phone.alerter.delivered());
    assert_eq!([phone.during(2, &[]), phone.during(20, &disk)], [(0, 0); 2]);
    assert_eq!(
        phone.during(99, &[found(Warning, Fault::NodeDown)]),
        (1, 0),
        "the disk is not mended"
    );
}

#[test]
fn a_mute_delays_alerts_by_object_or_fault_until_its_end() {
    for (what, early) in [("beta", 0), ("disk-full", 0), ("all", 0), ("bet", 1)] {
        let mutes = [(what.to_owned(), Timestamp(0).after(STEP * 21))].into();
        let (mut phone, disk) =
            (Phone { mutes, ..Phone::default() }, [found(Warning, Fault::DiskFull)]);
        assert_eq!(
            [phone.during(20, &disk).0, phone.during(1, &disk).0],
            [early, 1 - early],
            "{what}"
        );
    }
}

#[test]
fn alertmanager_gets_each_alert_once_a_minute() {
    let mut phone = Phone { kind: Some(ReceiverKind::Alertmanager), ..Phone::default() };
    assert_eq!(phone.during(17, &[found(Warning, Fault::DiskFull)]), (4, 0));
}

#[test]
fn a_flood_fits_into_a_record_and_a_message_and_stays_text() {
    let text = format!("<!channel>\r\n{}", "\"é".repeat(2_000));
    let one = |n| Finding {
        object: format!("service {n}"),
        what: text.clone(),
        remedy: text.clone(),
        ..found(Warning, Fault::Unhealthy)
    };
    let mut phone = Phone::default();
    assert_eq!(phone.during(6, &Vec::from_iter((0..300).map(one))), (MAX_ALERTS, 0));
    let delivered = phone.alerter.delivered();
    assert!(serde_json::to_vec(&delivered).unwrap().len() < shoal_model::MAX_SECRET_SIZE);
    let message = Message {
        firing: delivered.into_iter().map(|it| it.finding).collect(),
        resolved: Vec::new(),
    };
    let body = |kind| request(("phone", kind), None, "c", &message, phone.now).body.unwrap();
    assert!(body(ReceiverKind::Ntfy).len() <= 4_096);
    let json: serde_json::Value = serde_json::from_str(&body(ReceiverKind::Webhook)).unwrap();
    assert!(json["text"].as_str().unwrap().contains("&lt;!channel&gt;  "));
}

#[test]
fn an_alert_leads_to_the_reference_of_its_code() {
    let message = Message { firing: vec![found(Warning, Fault::DiskFull)], resolved: Vec::new() };
    for kind in [ReceiverKind::Ntfy, ReceiverKind::Webhook, ReceiverKind::Alertmanager] {
        let body = request(("phone", kind), None, "cluster", &message, Timestamp(0)).body.unwrap();
        assert!(body.contains("shoal status --explain disk-full"), "{body}");
    }
}
