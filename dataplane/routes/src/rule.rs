//! The rule of a router.
pub(crate) mod case;
mod reading;
pub(crate) mod syntax;

use crate::{Request, request::decode};
use http::HeaderName;
use ipnetwork::IpNetwork;
use regex::Regex;
use std::net::IpAddr;
use syntax::Tree;

/// Which matchers a rule may have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    Http,
    Tcp,
}

/// A rule that is ready to be tried.
#[derive(Clone, Debug)]
pub(crate) struct Rule {
    tree: Tree<Test>,
    /// Whether it has a spelling that only Traefik 2 knows.
    pub is_old: bool,
}

/// A host that a rule names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Host<'a> {
    Named(&'a str),
    /// The names with one more label than this.
    Below(&'a str),
}

#[derive(Clone, Debug)]
enum Test {
    AnyHost,
    Host(String),
    HostBelow(String),
    HostLike(Regex),
    Client(IpNetwork),
    Path(Text),
    Method(String),
    Header(HeaderName, Text),
    Query(String, Text),
}

#[derive(Clone, Debug)]
enum Text {
    Is(String),
    Starts(String),
    Like(Regex),
}

impl Rule {
    pub(crate) fn parse(text: &str, protocol: Protocol) -> Result<Self, String> {
        let calls = syntax::parse(text)?;
        let is_old = calls.leaves().iter().any(|(call, _)| reading::is_old(call));
        Ok(Self { tree: calls.expand(&|call| reading::tests(call, protocol, is_old))?, is_old })
    }

    /// Whether a request matches, whose path is a routing path.
    pub(crate) fn matches(&self, request: &Request<'_>) -> bool {
        self.tree.holds(&|test| test.holds(request))
    }

    /// Whether a connection matches.
    pub(crate) fn matches_connection(&self, name: &str, client: IpAddr) -> bool {
        self.tree.holds(&|test| test.holds_for_connection(name, client))
    }

    /// The matchers of a rule for HTTP that decide about a request, each with whether it holds.
    pub(crate) fn reasons(
        text: &str,
        request: &Request<'_>,
    ) -> Result<Vec<(String, bool)>, String> {
        let is_old = Self::parse(text, Protocol::Http)?.is_old;
        let outcomes = syntax::parse(text)?.expand(&|call| {
            let tests = reading::tests(call, Protocol::Http, is_old)?;
            Ok(Tree::Leaf((call.to_string(), tests.holds(&|test| test.holds(request)))))
        })?;
        Ok(deciding(&outcomes))
    }

    /// Hosts of which each request that matches has one. `None`: it may have any.
    pub(crate) fn required_hosts(&self) -> Option<Vec<Host<'_>>> {
        required_hosts(&self.tree)
    }

    /// The hosts that it names and does not exclude, in their order.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = Host<'_>> {
        self.tree.leaves().into_iter().filter(|(_, not)| !not).filter_map(|(test, _)| test.host())
    }

    /// The paths and prefixes that it names and does not exclude.
    pub(crate) fn literal_paths(&self) -> impl Iterator<Item = &str> {
        self.tree.leaves().into_iter().filter_map(|leaf| match leaf {
            (Test::Path(Text::Is(path) | Text::Starts(path)), false) => Some(path.as_str()),
            _ => None,
        })
    }

    /// Whether it looks at the path.
    pub(crate) fn tests_paths(&self) -> bool {
        self.tree.leaves().iter().any(|(test, _)| matches!(test, Test::Path(_)))
    }

    /// The patterns for hosts that it has and does not exclude.
    pub(crate) fn host_patterns(&self) -> impl Iterator<Item = &Regex> {
        self.tree.leaves().into_iter().filter_map(|leaf| match leaf {
            (Test::HostLike(pattern), false) => Some(pattern),
            _ => None,
        })
    }

    /// Whether it is ``HostSNI(`*`)`` and nothing else.
    pub(crate) fn is_catch_all(&self) -> bool {
        matches!(self.tree, Tree::Leaf(Test::AnyHost))
    }

    /// Whether it keeps some paths out.
    pub(crate) fn excludes_paths(&self) -> bool {
        self.tree.leaves().iter().any(|(test, not)| *not && matches!(test, Test::Path(_)))
    }
}

fn required_hosts(tree: &Tree<Test>) -> Option<Vec<Host<'_>>> {
    match tree {
        Tree::Leaf(test) => test.host().map(|host| vec![host]),
        Tree::Not(_) => None,
        Tree::All(parts) => parts.iter().find_map(required_hosts),
        Tree::Any(parts) => {
            parts.iter().map(required_hosts).collect::<Option<Vec<_>>>().map(|all| all.concat())
        }
    }
}

fn deciding(tree: &Tree<(String, bool)>) -> Vec<(String, bool)> {
    let holds = |tree: &Tree<(String, bool)>| tree.holds(&|(_, holds)| *holds);
    match tree {
        Tree::Leaf(outcome) => vec![outcome.clone()],
        Tree::Not(inner) => deciding(inner),
        Tree::All(parts) | Tree::Any(parts) => {
            let whole = holds(tree);
            parts.iter().filter(|part| holds(part) == whole).flat_map(deciding).collect()
        }
    }
}

/// A name without its first label.
pub(crate) fn parent(name: &str) -> Option<&str> {
    name.split_once('.').map(|(_, parent)| parent)
}

impl Test {
    fn host(&self) -> Option<Host<'_>> {
        match self {
            Self::Host(name) => Some(Host::Named(name)),
            Self::HostBelow(name) => Some(Host::Below(name)),
            _ => None,
        }
    }

    fn holds(&self, request: &Request<'_>) -> bool {
        match self {
            Self::Path(text) => text.fits(request.path),
            Self::Method(method) => method == request.method,
            Self::Header(name, text) => (request.headers.get_all(name).iter())
                .any(|value| text.fits(&String::from_utf8_lossy(value.as_bytes()))),
            Self::Query(name, text) => request.query.split(['&', ';']).any(|pair| {
                let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                decoded_fits(key, |key| key == name) && decoded_fits(value, |v| text.fits(v))
            }),
            _ => self.holds_for_connection(request.host, request.client),
        }
    }

    fn holds_for_connection(&self, host: &str, client: IpAddr) -> bool {
        match self {
            Self::AnyHost => true,
            Self::Host(name) => name == host,
            Self::HostBelow(name) => parent(host) == Some(name),
            Self::HostLike(regex) => regex.is_match(host),
            Self::Client(subnet) => subnet.contains(client.to_canonical()),
            Self::Path(_) | Self::Method(_) | Self::Header(..) | Self::Query(..) => false,
        }
    }
}

fn decoded_fits(text: &str, fits: impl Fn(&str) -> bool) -> bool {
    if text.contains('+') {
        fits(&decode(&text.replace('+', " "), |_| true))
    } else {
        fits(&decode(text, |_| true))
    }
}

impl Text {
    fn fits(&self, text: &str) -> bool {
        match self {
            Self::Is(whole) => text == whole,
            Self::Starts(start) => text.starts_with(start),
            Self::Like(regex) => regex.is_match(text),
        }
    }
}
