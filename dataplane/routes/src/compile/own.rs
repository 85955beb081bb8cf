//! Shoal's own labels, `shoal.http.`.
use crate::{Middleware, RequestOptions, Scheme, clean_path, request::routing_path, values};
use shoal_labels::{
    HTTP_ALLOW, HTTP_DRAIN, HTTP_HOST, HTTP_PATH, HTTP_PORT, HTTP_PORTS, HTTP_RESOLVER,
    HTTP_SCHEME, HTTP_USERS, resembles_guard,
};
use std::collections::BTreeSet;

const PREFIX: &str = "shoal.http.";
/// The labels that describe a route.
const OF_ROUTE: [&str; 7] =
    [HTTP_HOST, HTTP_PORT, HTTP_PATH, HTTP_SCHEME, HTTP_USERS, HTTP_ALLOW, HTTP_RESOLVER];
/// Hosts of one service. More are refused.
const MAX_HOSTS: usize = 100;

/// What the labels of one service say.
#[derive(Debug, Default)]
pub(super) struct OwnLabels {
    pub hosts: Vec<String>,
    pub port: Option<u16>,
    /// Without a last slash, so empty for all paths.
    pub path: String,
    pub scheme: Scheme,
    pub resolver: Option<String>,
    users: Vec<(String, String)>,
    allowed: Vec<ipnetwork::IpNetwork>,
    /// The first label that is wrong.
    pub error: Option<String>,
}

/// Checks the values of the labels `shoal.http.` among those of a service.
///
/// # Errors
///
/// With a sentence that names the first label that is wrong.
pub fn check_own_labels<'a>(
    labels: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), String> {
    let labels: Vec<_> = labels.filter(|(label, _)| !resembles_guard(label)).collect();
    let own = OwnLabels::read(labels.iter().copied());
    own.error.map_or(Ok(()), Err)?;
    let options = RequestOptions::read(labels.iter().copied())?;
    let mut names = labels.iter().map(|(label, _)| *label);
    let is_traefiks = |label: &str| label.to_ascii_lowercase().starts_with("traefik.");
    if !options.ports.is_empty() || !own.hosts.is_empty() || names.clone().any(is_traefiks) {
        return Ok(());
    }
    names.find(|label| is_for_requests(label)).map_or(Ok(()), |label| {
        Err(format!("label {label}: it needs the label {HTTP_PORTS} or a route"))
    })
}

fn is_for_requests(label: &str) -> bool {
    RequestOptions::LABELS.contains(&label)
}

impl OwnLabels {
    pub(super) fn read<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let (mut own, mut needs_host) = (Self::default(), None);
        for (label, value) in labels {
            let start = label.get(..PREFIX.len()).unwrap_or_default();
            if !start.eq_ignore_ascii_case(PREFIX) {
                continue;
            }
            if let Err(cause) = own.set(label, value) {
                own.error.get_or_insert(format!("label {label}: {cause}"));
            }
            if OF_ROUTE.contains(&label) {
                needs_host.get_or_insert(label);
            }
        }
        if let Some(label) = needs_host.filter(|_| own.hosts.is_empty()) {
            own.error.get_or_insert(format!("label {label}: it needs the label {HTTP_HOST}"));
        }
        own
    }

    fn set(&mut self, label: &str, value: &str) -> Result<(), String> {
        match label {
            HTTP_HOST => {
                let (mut hosts, mut seen) = (list(value, values::host)?, BTreeSet::new());
                hosts.retain(|host| seen.insert(host.clone()));
                if hosts.len() > MAX_HOSTS {
                    return Err(format!("it has more than {MAX_HOSTS} hosts"));
                }
                self.hosts = hosts;
            }
            HTTP_PORT => self.port = Some(values::port(value)?),
            HTTP_PATH => self.path = path(value.trim())?,
            HTTP_SCHEME => self.scheme = values::scheme(value)?,
            HTTP_USERS => self.users = list(value, values::user)?,
            HTTP_ALLOW => self.allowed = list(value, values::subnet)?,
            HTTP_RESOLVER if value.trim().is_empty() => return Err("it is empty".to_owned()),
            HTTP_RESOLVER => self.resolver = Some(value.trim().to_owned()),
            HTTP_DRAIN => {
                _ = shoal_labels::parse_time(HTTP_DRAIN, value)
                    .map_err(|_| format!("{value:?} is not a duration, such as 2m"))?
            }
            _ if resembles_guard(label) => {
                return Err("it is unknown, and may be an access-control label".to_owned());
            }
            _ => {}
        }
        Ok(())
    }

    /// The rule for one host, and its priority. That is the length of the rule that one would write
    /// for Traefik, so that the longer path wins among both kinds of labels.
    pub(super) fn rule(&self, host: &str) -> (String, i64) {
        let (for_host, path) = (format!("Host(`{host}`)"), &self.path);
        let length = for_host.len() - usize::from(host.starts_with('*'));
        if path.is_empty() {
            return (for_host, length as i64);
        }
        let length = length + format!(" && PathPrefix(`{path}`)").len();
        (format!("{for_host} && (Path(`{path}`) || PathPrefix(`{path}/`))"), length as i64)
    }

    /// Addresses come first, so that strangers cannot try passwords.
    pub(super) fn middlewares(&self, realm: &str) -> Vec<(String, Middleware)> {
        let allow = Middleware::IpAllowList {
            ranges: self.allowed.clone(),
            client: Default::default(),
            status: 403,
            by_visitor_alone: true,
        };
        let users = Middleware::BasicAuth {
            users: self.users.clone(),
            realm: realm.to_owned(),
            removes_header: true,
            user_header: None,
        };
        let steps =
            [(HTTP_ALLOW, allow, self.allowed.len()), (HTTP_USERS, users, self.users.len())];
        let given = steps.into_iter().filter(|(.., entries)| *entries > 0);
        given.map(|(key, step, _)| (key.to_owned(), step)).collect()
    }
}

/// An empty list is refused: it is what an unset variable leaves, and would admit everyone.
fn list<T>(text: &str, read: fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let list = values::entries(text).map(read).collect::<Result<Vec<_>, _>>()?;
    if list.is_empty() { Err("it is empty".to_owned()) } else { Ok(list) }
}

fn path(text: &str) -> Result<String, String> {
    /// Bytes of the path, which is twice in a rule.
    const MAX_BYTES: usize = 1024;
    let clean = clean_path(text).map_err(|cause| cause.to_string())?;
    let path = routing_path(&clean);
    let is_special = |c: char| c.is_control() || "`{}*?#".contains(c);
    if text.is_empty() || text.contains(['?', '#']) || path.contains(is_special) {
        return Err(format!("{text:?} is not a plain prefix such as /api"));
    }
    if path.len() > MAX_BYTES {
        return Err(format!("it is longer than {MAX_BYTES} bytes"));
    }
    Ok(path.trim_end_matches('/').to_owned())
}
