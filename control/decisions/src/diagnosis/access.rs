//! Tokens and API certificates that expire soon. Shoal cannot renew either.
use super::{finding, reports::span};
use shoal_model::{
    Fault, Finding, Severity, State, Timestamp,
    access::{EXPIRY_NOTICE, Permit, TOKENS},
};

pub(super) fn tokens(state: &State, now: Timestamp) -> Vec<Finding> {
    let present = TOKENS.values(state).into_iter().filter(|token| !token.is_removed);
    present.filter_map(|token| of_token(&token.permit, now)).collect()
}

fn of_token(permit: &Permit, now: Timestamp) -> Option<Finding> {
    let Permit { name, created, expires, .. } = permit;
    // A token for a short job is meant to expire, and must not raise an alert.
    let is_brief = expires.since(*created) <= EXPIRY_NOTICE;
    let reported_until = if is_brief { *expires } else { expires.after(EXPIRY_NOTICE) };
    if expires.since(now) > EXPIRY_NOTICE || now >= reported_until {
        return None;
    }
    let severity = if is_brief { Severity::Notice } else { Severity::Warning };
    let what = format!("the token {}", expiry(*expires, now));
    let remedy = format!(
        "give its users a new token if they need one, and then remove it: `shoal token rm {name}`"
    );
    Some(finding(severity, Fault::TokenExpires, &format!("token {name}"), what, remedy))
}

pub(super) fn api_certificate(object: &str, end: Timestamp, now: Timestamp) -> Finding {
    let severity = if now < end { Severity::Warning } else { Severity::Critical };
    let what = format!("the API's certificate {}", expiry(end, now));
    let remedy = "replace the files of --tlscert and --tlskey; the daemon needs no restart";
    finding(severity, Fault::ApiCertificateExpires, object, what, remedy)
}

fn expiry(end: Timestamp, now: Timestamp) -> String {
    if now < end {
        format!("expires in {}", span(end.since(now)))
    } else {
        "has expired".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HealthReports, cluster_status, testing::World};
    use shoal_model::access::Token;
    use std::time::Duration;

    #[test]
    fn a_token_is_reported_from_two_weeks_before_its_end() {
        let severity = |lifetime: u64, age: u64, is_removed| {
            let mut world = World::with_database("");
            let created = world.now;
            let day = |number: u64| created.after(Duration::from_secs(number * 86_400));
            let permit =
                Permit { name: "ci".into(), created, expires: day(lifetime), ..Permit::default() };
            let token = Token { permit, digest: String::new(), is_removed };
            world.apply(TOKENS.put(&world.state, "ci", &token).unwrap());
            let all = cluster_status(&world.state, &HealthReports::new(), day(age)).findings;
            all.iter().find(|found| found.object == "token ci").map(|found| found.severity)
        };
        let warning = Some(Severity::Warning);
        assert_eq!(
            [75, 76, 91, 104].map(|age| severity(90, age, false)),
            [None, warning, warning, None]
        );
        assert_eq!([0, 1].map(|age| severity(1, age, false)), [Some(Severity::Notice), None]);
        assert_eq!(severity(90, 80, true), None);
    }
}
