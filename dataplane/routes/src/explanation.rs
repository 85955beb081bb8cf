//! Why a request goes to its router, for `shoal http trace`.
use crate::{
    Matcher, Request, RouteTable,
    request::routing_path,
    rule::{Host, Protocol, Rule, parent},
};

/// How the router of a request was found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Explanation {
    /// The place in [`RouteTable::routers`] of the router that gets it, as by [`Matcher::http`].
    pub router: Option<usize>,
    /// The routers that could be meant, in the order in which they are tried.
    pub attempts: Vec<Attempt>,
    /// The number of routers that are left out, because they are for other hosts.
    pub for_other_hosts: usize,
}

/// What one router made of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// Its place in [`RouteTable::routers`].
    pub router: usize,
    /// Whether it gets the request.
    pub matched: bool,
    /// Why, as a clause: ``PathPrefix(`/api`) does not match``.
    pub why: String,
}

/// Tells of each router that could be meant why it gets a request, or does not.
pub fn explain(
    table: &RouteTable,
    entry_point: &str,
    tls: bool,
    request: &Request<'_>,
) -> Explanation {
    let chosen = Matcher::new(table).http(entry_point, tls, request);
    let path = routing_path(request.path);
    let request = Request { path: &path, ..*request };
    let is_asked_for = |host: &Host<'_>| match *host {
        Host::Named(name) => name == request.host,
        Host::Below(name) => parent(request.host) == Some(name),
    };
    let mut explanation = Explanation { router: chosen, ..Explanation::default() };
    for (place, router) in table.routers.iter().enumerate() {
        let rule = Rule::parse(&router.rule, Protocol::Http);
        let hosts = rule.as_ref().ok().and_then(Rule::required_hosts);
        if hosts.is_some_and(|hosts| !hosts.iter().any(is_asked_for)) {
            explanation.for_other_hosts += 1;
            continue;
        }
        let matched = chosen == Some(place);
        let why = match rule.map(|rule| rule.matches(&request)) {
            Err(cause) => format!("its rule cannot be read: {cause}"),
            Ok(_) if !router.entry_points.iter().any(|name| name == entry_point) => {
                format!("it is only at {}", router.entry_points.join(", "))
            }
            Ok(_) if router.tls != tls => {
                format!("it takes only requests {} TLS", if tls { "without" } else { "with" })
            }
            Ok(false) if matched => "a server may read the path as one that it protects".to_owned(),
            Ok(true) if !matched => match chosen.filter(|chosen| *chosen < place) {
                Some(first) => format!("it matches, but {} comes first", table.routers[first].name),
                None => "it matches, but a server may read the path as a protected one".to_owned(),
            },
            Ok(_) => {
                let reasons = Rule::reasons(&router.rule, &request).unwrap_or_default();
                let clauses = reasons.iter().map(|(call, holds)| {
                    format!("{call} {}", if *holds { "matches" } else { "does not match" })
                });
                clauses.collect::<Vec<_>>().join(", ")
            }
        };
        explanation.attempts.push(Attempt { router: place, matched, why });
    }
    explanation
}
