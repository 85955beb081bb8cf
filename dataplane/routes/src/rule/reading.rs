//! From the matchers of Traefik 2 and 3 as they are written to tests.
use super::{
    Protocol, Test, Text,
    syntax::{Call, Tree},
};
use crate::{
    patterns::{compile, from_template, is_template},
    request::routing_path,
    values,
};

/// Whether only Traefik 2 knows this spelling. Then the whole rule is read as Traefik 2 would.
pub(super) fn is_old(call: &Call) -> bool {
    let has_template = || call.arguments.iter().any(|text| is_template(text));
    match call.name.to_ascii_lowercase().as_str() {
        "hostheader" | "headers" | "headersregexp" => true,
        "host" | "hostsni" | "method" | "clientip" => call.arguments.len() > 1,
        "hostregexp" | "hostsniregexp" | "path" | "pathprefix" => {
            call.arguments.len() > 1 || has_template()
        }
        "query" => call.arguments[0].contains('='),
        _ => false,
    }
}

/// The tests of one matcher.
pub(super) fn tests(call: &Call, protocol: Protocol, is_old: bool) -> Result<Tree<Test>, String> {
    let arguments: Vec<&str> = call.arguments.iter().map(String::as_str).collect();
    if arguments.contains(&"") {
        return Err(format!("{call} has an empty string"));
    }
    let any = |test: &dyn Fn(&str) -> Result<Test, String>| {
        let tests = arguments.iter().map(|text| test(text).map(Tree::Leaf));
        Ok(Tree::joined(tests.collect::<Result<_, String>>()?, Tree::Any))
    };
    let pairs = |texts: &[&str], test: &dyn Fn(&str, &str) -> Result<Test, String>| {
        if !texts.len().is_multiple_of(2) {
            return Err(format!("{call} needs a name and a value"));
        }
        let tests = texts.chunks(2).map(|pair| test(pair[0], pair[1]).map(Tree::Leaf));
        Ok(Tree::joined(tests.collect::<Result<_, String>>()?, Tree::All))
    };
    let header = |name: &str, value| Ok(Test::Header(values::header_name(name)?, value));
    let is = |text: &str| Text::Is(text.to_owned());
    let like = |text: &str| compile(text).map(Text::Like);
    match (protocol, call.name.to_ascii_lowercase().as_str()) {
        (Protocol::Http, "host" | "hostheader") | (Protocol::Tcp, "hostsni") => any(&host),
        (Protocol::Http, "hostregexp") | (Protocol::Tcp, "hostsniregexp") => any(&|text| {
            let old = || Ok::<_, String>(format!("(?i)^{}$", from_template(text, "[^.]+")?));
            Ok(Test::HostLike(if is_old { compile(&old()?) } else { compile(text) }?))
        }),
        (_, "clientip") => any(&|text| values::subnet(text).map(Test::Client)),
        (Protocol::Http, "path") => any(&|text| path(text, "$", Text::Is)),
        (Protocol::Http, "pathprefix") => any(&|text| path(text, "", Text::Starts)),
        (Protocol::Http, "pathregexp") => any(&|text| like(text).map(Test::Path)),
        (Protocol::Http, "method") => any(&|text| Ok(Test::Method(text.to_ascii_uppercase()))),
        (Protocol::Http, "header" | "headers") => {
            pairs(&arguments, &|name, value| header(name, is(value)))
        }
        (Protocol::Http, "headerregexp" | "headersregexp") => {
            pairs(&arguments, &|name, value| header(name, like(value)?))
        }
        (Protocol::Http, "query") if arguments[0].contains('=') => {
            let texts: Vec<&str> = arguments.iter().flat_map(|text| text.splitn(2, '=')).collect();
            pairs(&texts, &|name, value| {
                let value = match value {
                    "" => Text::Starts(String::new()),
                    _ if is_template(value) => like(&format!("^{}$", from_template(value, ".*")?))?,
                    _ => is(value),
                };
                Ok(Test::Query(name.to_owned(), value))
            })
        }
        (Protocol::Http, "query" | "queryregexp") if arguments.len() == 1 => {
            any(&|name| Ok(Test::Query(name.to_owned(), is(""))))
        }
        (Protocol::Http, "query") => {
            pairs(&arguments, &|name, value| Ok(Test::Query(name.to_owned(), is(value))))
        }
        (Protocol::Http, "queryregexp") => {
            pairs(&arguments, &|name, value| Ok(Test::Query(name.to_owned(), like(value)?)))
        }
        (Protocol::Http, _) => Err(format!("Shoal has no matcher {} for HTTP", call.name)),
        (Protocol::Tcp, _) => Err(format!("Shoal has no matcher {} for TCP", call.name)),
    }
}

fn host(text: &str) -> Result<Test, String> {
    if text == "*" {
        return Ok(Test::AnyHost);
    }
    let address = text.trim_start_matches('[').trim_end_matches(']');
    if address.parse::<std::net::Ipv6Addr>().is_ok() {
        return Ok(Test::Host(address.to_ascii_lowercase()));
    }
    // A name that no request can have does no harm beside others, as in Traefik.
    let name = text.trim_end_matches('.').to_ascii_lowercase();
    match name.strip_prefix("*.") {
        _ if !name.is_ascii() => Err(format!("{text:?} is not ASCII: write it with xn--")),
        Some(parent) => Ok(Test::HostBelow(parent.to_owned())),
        None => Ok(Test::Host(name)),
    }
}

fn path(text: &str, end: &str, literal: fn(String) -> Text) -> Result<Test, String> {
    if !text.starts_with('/') {
        return Err(format!("the path {text:?} does not start with /"));
    }
    Ok(Test::Path(if is_template(text) {
        Text::Like(compile(&format!("^{}{end}", from_template(text, "[^/]+")?))?)
    } else {
        // Clean paths have these digits in upper case.
        let mut path = routing_path(text).into_owned();
        for at in path.match_indices('%').map(|(at, _)| at).collect::<Vec<_>>() {
            if let Some(digits) = path.get_mut(at..at + 3) {
                digits.make_ascii_uppercase();
            }
        }
        literal(path)
    }))
}
