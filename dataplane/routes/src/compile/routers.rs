//! A router as labels or a file ask for it.
use super::{
    fields::{Fields, any},
    source::{Kind, Source},
};
use crate::{
    rule::{Protocol, Rule},
    values,
};

/// Higher priorities are kept for the redirections of entry points, as in Traefik.
pub(super) const MAX_PRIORITY: i64 = i64::MAX - 1000;

/// A router whose names have not been looked up. Two services may ask for equal ones.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Wish {
    pub name: String,
    /// What precedes its keys.
    pub prefix: String,
    pub rule: String,
    pub priority: i64,
    /// Whether the user has chosen the priority.
    pub is_ranked: bool,
    /// Empty: all.
    pub entry_points: Vec<String>,
    pub middlewares: Vec<String>,
    pub pool: String,
    pub tls: Option<Tls>,
    pub closed: Option<String>,
}

/// What a router says of TLS.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Tls {
    pub resolver: Option<String>,
    /// The names of each certificate. Empty: one for the hosts of the rule.
    pub domains: Vec<Vec<String>>,
    pub options: Option<String>,
    pub passes_through: bool,
}

impl Wish {
    /// Reads a router, and its rule if that can be read. What closes nothing goes to `notes`.
    pub(super) fn read(
        fields: &Fields,
        source: &Source<'_>,
        protocol: Protocol,
        notes: &mut Vec<String>,
    ) -> (Self, Option<Rule>) {
        let written = fields.raw("rule").unwrap_or_default();
        let mut text = fields.need("rule", any);
        let mut rule = fields.get("rule", |text| Rule::parse(text, protocol));
        fields.allow("rulesyntax", |syntax| ["v2", "v3", "default"].contains(&syntax));
        if fields.text("rulesyntax") == Some("v2") && rule.as_ref().is_some_and(|r| !r.is_old) {
            // Only these two have a spelling that both versions know, and read differently.
            text = text.replace("HostRegexp(", "Host(").replace("HostSNIRegexp(", "HostSNI(");
            rule = Rule::parse(&text, protocol).ok();
        }
        let chosen = fields.get("priority", |text| match values::number(text)? {
            priority @ ..=MAX_PRIORITY => Ok(priority),
            _ => Err(format!("it is above {MAX_PRIORITY}")),
        });
        let chosen = chosen.filter(|priority| *priority != 0);
        let is_last = protocol == Protocol::Tcp && rule.as_ref().is_some_and(Rule::is_catch_all);
        let usual = if is_last { -1 } else { written.len() as i64 };
        let tls = tls(fields, source, protocol, notes);
        let names_hosts = rule.as_ref().is_some_and(|rule| rule.hosts().next().is_some());
        if protocol == Protocol::Tcp && tls.is_none() && names_hosts {
            fields.refuse("rule", "without TLS a connection has no name; use HostSNI(`*`)");
        }
        if protocol == Protocol::Http {
            // Logs and metrics are the same for all routers, and there are no traces.
            fields.pass("observability");
        }
        let wish = Self {
            name: source.qualified(&fields.name),
            prefix: fields.prefix.clone(),
            rule: text,
            priority: chosen.unwrap_or(usual),
            is_ranked: chosen.is_some(),
            entry_points: fields.list("entrypoints", any),
            middlewares: fields.list("middlewares", |name| Ok(source.qualified(name))),
            pool: pool(fields, source, protocol),
            tls,
            closed: fields.finish().err().or_else(|| source.broken.clone()),
        };
        (wish, rule)
    }

    /// A cause with the key that leads to it, unless it starts with a key of its own.
    pub(super) fn at(&self, key: &str, cause: &str) -> String {
        let has_key = ["traefik.", "http.", "tcp.", "tls."].iter().any(|s| cause.starts_with(s));
        if has_key || self.prefix.starts_with("shoal.") {
            cause.to_owned()
        } else {
            format!("{}.{key}: {cause}", self.prefix)
        }
    }

    /// Whether another service's router of the same name asks for the same.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        *self == Self { prefix: self.prefix.clone(), ..other.clone() }
    }
}

fn pool(fields: &Fields, source: &Source<'_>, protocol: Protocol) -> String {
    let kind = if protocol == Protocol::Http { Kind::Pool } else { Kind::TcpPool };
    let mut own = source.all(kind).filter(|_| source.service.is_some());
    match (fields.text("service"), own.next(), own.next()) {
        (Some(name), ..) => source.qualified(name),
        (None, Some(only), None) => source.qualified(&only.name),
        (None, ..) => {
            fields.lack("service");
            String::new()
        }
    }
}

fn tls(
    fields: &Fields,
    source: &Source<'_>,
    protocol: Protocol,
    notes: &mut Vec<String>,
) -> Option<Tls> {
    if !fields.is_on("tls") {
        if let Some(text) = fields.text("tls").filter(|text| values::boolean(text) != Ok(false)) {
            let label = fields.label("tls");
            notes.push(format!("{label}: {text:?} turns TLS off, as in Traefik; write true"));
        }
        return None;
    }
    // A name that no certificate can have takes no protection away, so it closes nothing.
    let names = |item: &String| {
        let (main, others) = (format!("{item}.main"), format!("{item}.sans"));
        let written = fields.list(&main, any).into_iter().chain(fields.list(&others, any));
        let mut note = |cause: &String| notes.push(format!("{}: {cause}", fields.label(item)));
        written.filter_map(|name| values::host(&name).inspect_err(&mut note).ok()).collect()
    };
    Some(Tls {
        resolver: fields.get("tls.certresolver", any),
        domains: fields.items("tls.domains").iter().map(names).collect(),
        options: fields.get("tls.options", |name| Ok(source.qualified(name))),
        passes_through: protocol == Protocol::Tcp && fields.flag("tls.passthrough"),
    })
}
