//! What `status` says of the proxy. Pure.
use super::Http;
use crate::requests::Requests;
use shoal_model::{Fault, Finding, Severity, Timestamp};
use shoal_routes::{CertificateStatus, Overview, TakenHost};

/// Most findings about routes, and about certificates. `shoal http` lists all.
const MAX_FINDINGS: usize = 50;
const HOUR: i64 = 3_600;
/// A certificate is near its end when a sixth of its time is left, and at most this many seconds.
/// Renewal begins at a third.
const NEAR: i64 = 14 * 24 * HOUR;

impl Http {
    pub(crate) fn findings(&self, requests: &Requests, now: Timestamp) -> Vec<Finding> {
        let overview = self.overview();
        let failing = self.store.read(|state| requests.findings(state, &overview.table));
        [findings(&overview, now.0 / 1_000_000_000), self.unfit_programs(), failing].concat()
    }
}

pub(super) fn finding(
    severity: Severity,
    fault: Fault,
    object: String,
    what: String,
    remedy: &str,
) -> Finding {
    Finding { severity, fault, object, what, since: None, remedy: remedy.to_owned() }
}

fn findings(overview: &Overview, now: i64) -> Vec<Finding> {
    let mut all = Vec::from_iter(overview.nodes.iter().filter_map(|node| {
        let what = format!("the node's HTTP proxy does not work: {}", node.error.as_ref()?);
        let object = format!("node {}", node.hostname);
        let remedy = "fix the cause, or run the proxy only on nodes with a label: \
            `shoal http enable --node-label LABEL`; its log is /run/shoal/http.log";
        Some(finding(Severity::Critical, Fault::ProxyDown, object, what, remedy))
    }));
    // Any client can cause one of these, so they must fire no alert.
    all.extend(overview.notices().map(|what| {
        let remedy = "compare the settings of that CDN or load balancer with `shoal http inspect`";
        finding(Severity::Notice, Fault::RouteFaulty, "HTTP proxy".to_owned(), what.clone(), remedy)
    }));
    let label = overview.settings.as_ref().and_then(|settings| settings.node_label.as_ref());
    if let Some(label) = label.filter(|_| overview.nodes.is_empty()) {
        let what = format!("no node runs the HTTP proxy: none that is up has the label {label}");
        let remedy =
            &format!("add the label to a node: `shoal node update --label-add {label} NODE`");
        all.push(finding(Severity::Critical, Fault::ProxyDown, "cluster".to_owned(), what, remedy));
    }
    all.extend(overview.table.taken_hosts.iter().map(of_taken_host));
    all.extend(overview.table.problems.iter().take(MAX_FINDINGS).map(|problem| {
        let remedy = "correct the labels; `shoal http routes` shows the resulting routes";
        let object = format!("routes of {}", problem.origin);
        finding(Severity::Warning, Fault::RouteFaulty, object, problem.what.clone(), remedy)
    }));
    all.extend(
        overview.certificates.iter().flat_map(|one| of_certificate(one, now)).take(MAX_FINDINGS),
    );
    all
}

/// It is a notice, since stacks may well be meant to serve one host together.
fn of_taken_host(TakenHost { origin, host, owner, label }: &TakenHost) -> Finding {
    let what = format!("it has a route for {host}, which {owner} of another stack had first");
    // The label has names that users have chosen, and the command is pasted into a shell.
    let is_plain = label.chars().all(|c| c.is_ascii_alphanumeric() || "._-,=".contains(c));
    let sharing = match is_plain && !owner.contains('/') {
        true => format!("`shoal service update -d --label-add {label} {owner}`"),
        false => format!("give {owner} the label {}", label.replace('`', "")),
    };
    let remedy = format!(
        "if that is intended, {sharing}; otherwise give one of the two another hostname, or leave \
         it to {owner} with `shoal http enable --exclusive-hosts`"
    );
    finding(Severity::Notice, Fault::RouteFaulty, format!("routes of {origin}"), what, &remedy)
}

fn of_certificate(certificate: &CertificateStatus, now: i64) -> impl Iterator<Item = Finding> {
    let CertificateStatus { names, source, valid, error, points_elsewhere, .. } = certificate;
    let object = format!("certificate {}", names.first().unwrap_or(source));
    let about =
        |severity, fault, what, remedy| finding(severity, fault, object.clone(), what, remedy);
    let failing = error.as_ref().map(|error| {
        let remedy = "fix the cause; `shoal http certificates` shows the time of the next attempt";
        about(Severity::Warning, Fault::OrderFails, format!("{source}: {error}"), remedy)
    });
    let ending =
        valid.filter(|(start, end)| end - now < NEAR.min((end - start) / 6)).map(|(_, end)| {
            let remedy =
                "replace its secret, or see why its order fails: `shoal http certificates`";
            let (severity, what) = match (end - now) / HOUR {
                _ if end <= now => (Severity::Critical, "the certificate has expired".to_owned()),
                hours @ ..48 => {
                    (Severity::Critical, format!("the certificate expires in {hours} hours"))
                }
                hours => {
                    (Severity::Warning, format!("the certificate expires in {} days", hours / 24))
                }
            };
            about(severity, Fault::SiteCertificateEnds, what, remedy)
        });
    // A load balancer or a router may be in front of the nodes, and then orders succeed.
    let elsewhere =
        points_elsewhere.as_ref().filter(|_| valid.is_none() || error.is_some()).map(|what| {
            let remedy = "point the name at the nodes, or at a load balancer in front of them";
            about(Severity::Warning, Fault::NamePointsElsewhere, what.clone(), remedy)
        });
    [failing, ending, elsewhere].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_named_when_its_renewal_is_overdue() {
        let said = |days: i64, left: i64| {
            let valid = Some(((left - days * 24) * HOUR, left * HOUR));
            let certificate = CertificateStatus { valid, ..CertificateStatus::default() };
            of_certificate(&certificate, 0).map(|found| (found.severity, found.what)).next()
        };
        assert_eq!([said(90, 15 * 24), said(6, 48), said(3_650, 20 * 24)], [None, None, None]);
        assert_eq!(
            said(90, 13 * 24),
            Some((Severity::Warning, "the certificate expires in 13 days".to_owned()))
        );
        assert_eq!(
            said(6, 20),
            Some((Severity::Critical, "the certificate expires in 20 hours".to_owned()))
        );
        assert_eq!(
            said(90, -1),
            Some((Severity::Critical, "the certificate has expired".to_owned()))
        );
    }

    #[test]
    fn a_name_that_points_elsewhere_is_named_until_it_has_its_certificate() {
        let points_elsewhere = Some("shop.example leads to 192.0.2.9".to_owned());
        let mut certificate =
            CertificateStatus { points_elsewhere, ..CertificateStatus::default() };
        let faults =
            |one: &CertificateStatus| Vec::from_iter(of_certificate(one, 0).map(|f| f.fault));
        assert_eq!(faults(&certificate), [Fault::NamePointsElsewhere]);
        certificate.valid = Some((0, 90 * 24 * HOUR));
        assert_eq!(faults(&certificate), []);
        certificate.error = Some("connection refused".to_owned());
        assert_eq!(faults(&certificate), [Fault::OrderFails, Fault::NamePointsElsewhere]);
    }
}
