//! What users are told about certificates. Pure.
use crate::{
    Inputs, Records,
    covers::Covers,
    needs::{self, Known},
    pem,
    records::{Certificate, Issuer, Managed, Stored},
};
use shoal_routes::CertificateStatus;
use std::collections::BTreeMap;

/// The certificates that are in use or are wanted, sorted by their names. Names that another
/// certificate serves have no line of their own, nor has a certificate that nothing wants.
pub fn statuses(records: &Records, inputs: &Inputs) -> Vec<CertificateStatus> {
    let read = records.iter().filter_map(|(key, record)| Some((key, Stored::read(record)?)));
    let read: Vec<_> = read.collect();
    let known: Known<'_> = read.iter().map(|(key, stored)| (key.as_str(), stored)).collect();
    let needs = needs::needs(inputs, &known);
    let covers = Covers::new(&known, &needs);
    let managed = |key: &str| known.get(key).and_then(|stored| stored.managed());
    let valid = |certificate: &Option<Certificate>| certificate.as_ref().map(|c| (c.start, c.end));

    let mut all = BTreeMap::new();
    for (key, need) in &needs {
        let record = managed(key);
        let covered = covers.until(need, record);
        if record.is_none_or(|record| record.certificate.is_none()) {
            for other in covers.serving(need).filter(|other| !needs.contains_key(*other)) {
                let Some(record) = managed(other) else { continue };
                let status = CertificateStatus {
                    names: record.names.clone(),
                    source: source(record.issuer.as_ref(), &record.resolver),
                    valid: valid(&record.certificate),
                    next_order: record.renew_at(),
                    ..CertificateStatus::default()
                };
                all.insert(other, status);
            }
        }
        if record.is_none() && covered > 0 {
            continue;
        }
        let failure = need.failure(record);
        let next = need.due_at(record).max(covered).max(failure.map_or(0, |f| f.retry_at));
        let hint = record.and_then(|record: &Managed| record.points_elsewhere.clone());
        let status = CertificateStatus {
            names: need.names.clone(),
            source: source(need.error.is_none().then_some(&need.issuer), &need.resolver),
            valid: record.and_then(|record| valid(&record.certificate)),
            next_order: (next > 0 && need.error.is_none()).then_some(next),
            error: need.error.clone().or_else(|| failure.map(|failure| failure.error.clone())),
            points_elsewhere: hint.filter(|_| need.is_visited()),
        };
        all.insert(key.as_str(), status);
    }
    for (key, stored) in &known {
        if let Stored::Secret(secret) = stored
            && let Some(content) = inputs.own.get(&secret.name)
        {
            let mut status = CertificateStatus {
                names: secret.certificate.as_ref().map(|c| c.names.clone()).unwrap_or_default(),
                source: format!("secret {}", secret.name),
                valid: valid(&secret.certificate),
                error: secret.error.clone(),
                ..CertificateStatus::default()
            };
            if inputs.settings.default_certificate.as_ref() == Some(&secret.name) {
                status.source.push_str(" (default)");
                if secret.certificate.is_none()
                    && let Ok(nameless) = pem::read_default(content)
                {
                    (status.valid, status.error) = (valid(&Some(nameless)), None);
                }
            }
            all.insert(key, status);
        }
    }
    let mut all: Vec<_> = all.into_values().collect();
    all.sort_by(|a, b| (&a.names, &a.source).cmp(&(&b.names, &b.source)));
    all
}

fn source(issuer: Option<&Issuer>, resolver: &str) -> String {
    match issuer {
        Some(Issuer::Own) => "own CA".to_owned(),
        _ => format!("resolver {resolver}"),
    }
}
