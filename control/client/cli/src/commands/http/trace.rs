//! `http trace`: what the proxy would do with a request. It uses the proxy's own matcher.
use super::enabled;
use crate::{
    args::{HttpTrace, Output},
    client::Client,
    commands::{Parsed, query, status::printable},
    error::{CliError, CliResult},
    text::{at, list, number, pretty},
};
use hyper::{
    HeaderMap, Uri,
    header::{HOST, HeaderName},
};
use serde::Serialize;
use serde_json::{Value, json};
use shoal_model::{ClientPrefix, ListedBan};
use shoal_routes::{
    ClientAddress, Fronts, Matcher, Middleware, Mismatch, Request, RouteTable, Server, Settings,
    clean_host, clean_path, explain, says_https,
};
use std::net::IpAddr;

#[derive(Default, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Trace {
    entry_point: String,
    /// The client's own client, if it is a trusted front.
    visitor: Option<IpAddr>,
    /// The entry point at which it is routed, since a trusted front has ended its TLS.
    routed_at: Option<String>,
    /// The routers that could be meant, each with its verdict, in the order in which they are tried.
    attempts: Vec<String>,
    router: Option<String>,
    middlewares: Vec<String>,
    /// Traefik's name of the service.
    pool: Option<String>,
    servers: Vec<Target>,
    /// Why the request reaches no server.
    refusal: Option<String>,
    /// What the proxy answers by itself, as it is meant to.
    answer: Option<String>,
    /// What the nodes have seen lately of fronts that do not fit the settings.
    notices: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Target {
    name: String,
    node: String,
    address: String,
}

pub(super) async fn run(client: &Client, flags: HttpTrace) -> CliResult<()> {
    let (settings, overview) = enabled(client).await?;
    let table = &overview.table;
    let mut trace = route(&settings, table, &flags).map_err(CliError::usage)?;
    trace.notices = overview.notices().cloned().collect();
    let visitor = trace.visitor.unwrap_or(flags.client);
    let bans: Vec<ListedBan> = client.get("/shoal/bans").await?;
    let has_visitor =
        |ban: &ClientPrefix| ClientPrefix::containing(visitor, ban.parts().1) == Some(*ban);
    if let Some(banned) = bans.iter().map(|ban| ban.client).find(has_visitor) {
        let answer = if trace.visitor.is_some() { "403" } else { "none" };
        trace.refusal = Some(format!("{answer}, since {banned} is banned"));
        (trace.pool, trace.answer) = (None, None);
    }
    if let Some(pool) = trace.pool.as_ref().and_then(|name| table.pools.get(name)) {
        let nodes: Vec<Value> = client.get("/nodes").await?;
        for server in &pool.servers {
            trace.servers.extend(targets(client, table, &nodes, server).await?);
        }
        if trace.servers.is_empty() {
            let or = if pool.servers.is_empty() { ", and no container is healthy" } else { "" };
            trace.refusal = Some(format!("503, since no task runs{or}"));
        }
    }
    match flags.output {
        Output::Json => println!("{}", pretty(&trace)),
        Output::Text => lines(&trace).iter().for_each(|line| println!("{}", printable(line))),
    }
    trace.refusal.map_or(Ok(()), |_| Err(CliError::Silent(1)))
}

/// All of a trace but its servers.
fn route(settings: &Settings, table: &RouteTable, flags: &HttpTrace) -> Parsed<Trace> {
    let url = if flags.url.contains("://") { "" } else { "https://" }.to_owned() + &flags.url;
    let url: Uri = url.parse().map_err(|error| format!("{url:?} is not a URL: {error}"))?;
    let tls = match url.scheme_str() {
        Some("https" | "wss") => true,
        Some("http" | "ws") => false,
        _ => return Err("the URL must begin with https:// or http://".to_owned()),
    };
    let port = url.port_u16().unwrap_or(if tls { 443 } else { 80 });
    let mut points = settings.entry_points.iter();
    let (name, point) = (points.find(|(_, point)| point.port == port))
        .ok_or_else(|| format!("no entry point has port {port}: see `shoal http inspect`"))?;
    let headers = headers(&flags.header)?;
    let server_name = clean_host(url.host().unwrap_or_default());
    let mut trace = Trace { entry_point: name.clone(), ..Trace::default() };

    let matcher = Matcher::new(table);
    let for_tcp = matcher.tcp(name, tls.then_some(&*server_name), flags.client);
    if let Some(router) = for_tcp.map(|index| &table.tcp_routers[index]) {
        trace.attempts.push(format!("{} takes the whole connection: {}", router.name, router.rule));
        trace.router = Some(router.name.clone());
        match router.allowed.iter().all(|list| admits(list, flags.client)) {
            true => trace.pool.clone_from(&router.pool),
            false => trace.middlewares.push(format!("ip-allow-list rejects {}", flags.client)),
        }
        trace.refusal = trace.pool.is_none().then(|| "the connection is closed".to_owned());
        return Ok(trace);
    }
    let path = match clean_path(url.path()) {
        Ok(path) => path,
        Err(why) => return Ok(Trace { refusal: Some(format!("400, since {why}")), ..trace }),
    };
    let refused = settings.entry_points[name].refuse_encoded.as_deref();
    if let Some(found) = shoal_routes::find_encoded(refused, url.path()) {
        let refusal = Some(format!("400, since the entry point rejects an encoded {found}"));
        return Ok(Trace { refusal, ..trace });
    }
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).map(clean_host);
    let request = Request {
        method: &flags.method.to_ascii_uppercase(),
        host: host.as_ref().unwrap_or(&server_name),
        path: &path,
        query: url.query().unwrap_or_default(),
        headers: &headers,
        client: flags.client,
    };
    let fronts = Fronts::new(&point.trusted);
    let visitor = fronts.visitor(flags.client, &headers);
    trace.visitor = Some(visitor).filter(|visitor| *visitor != flags.client);
    let claims_tls = !tls && says_https(&headers) == Some(true);
    let had_tls = claims_tls && admits(&point.trusted, flags.client);
    let name_at = |port| {
        settings.entry_points.iter().find(|(_, at)| at.port == port).map(|(name, _)| name.as_str())
    };
    let secure = matcher.secure_port(name, &request, name_at).filter(|_| had_tls).and_then(name_at);
    trace.routed_at = secure.map(str::to_owned);
    let (name, tls) = secure.map_or((name.as_str(), tls), |secure| (secure, true));
    let explanation = explain(table, name, tls, &request);
    for attempt in explanation.attempts {
        let router = &table.routers[attempt.router];
        let (name, origin, priority) = (&router.name, &router.origin, router.priority);
        trace.attempts.push(format!("{name} of {origin}, priority {priority}: {}", attempt.why));
    }
    let Some(router) = explanation.router.map(|index| &table.routers[index]) else {
        return Ok(Trace { refusal: Some("404, since no router matches".to_owned()), ..trace });
    };
    trace.router = Some(router.name.clone());
    if let Some(why) = &router.closed {
        let refusal = Some(format!("404, since the router is closed: {why}"));
        return Ok(Trace { refusal, ..trace });
    }
    for (name, middleware) in &router.middlewares {
        trace.middlewares.push(format!("{name} ({})", kind(middleware)));
        match middleware {
            Middleware::IpAllowList {
                ranges,
                client: ClientAddress::Peer,
                status,
                by_visitor_alone,
            } if !admits(ranges, visitor)
                && (*by_visitor_alone || !fronts.is_listed(flags.client, ranges)) =>
            {
                trace.refusal = Some(format!("{status}, since {name} does not list {visitor}"));
                return Ok(trace);
            }
            Middleware::RedirectScheme { scheme, .. } if scheme == "https" && !tls && !had_tls => {
                if claims_tls {
                    let cause = format!("a redirection: {} {}", flags.client, Mismatch::Untrusted);
                    return Ok(Trace { refusal: Some(cause), ..trace });
                }
                return Ok(Trace { answer: Some("a redirection to https".to_owned()), ..trace });
            }
            _ => {}
        }
    }
    trace.pool.clone_from(&router.pool);
    trace.answer = router.pool.is_none().then(|| "a middleware's response, or else 418".to_owned());
    Ok(trace)
}

fn admits(list: &[ipnetwork::IpNetwork], client: IpAddr) -> bool {
    list.iter().any(|subnet| subnet.contains(client))
}

/// Only the kind, since the settings of a middleware have passwords' hashes and tokens.
fn kind(middleware: &Middleware) -> String {
    let tagged = json!(middleware);
    tagged.as_object().and_then(|tag| tag.keys().next().cloned()).unwrap_or_default()
}

fn headers(given: &[String]) -> Parsed<HeaderMap> {
    let parse = |header: &String| {
        let pair = header.split_once(':').and_then(|(name, value)| {
            Some((
                name.trim().parse::<HeaderName>().ok()?,
                value.trim().as_bytes().try_into().ok()?,
            ))
        });
        pair.ok_or_else(|| format!("{header:?} is not a header: specify NAME: VALUE"))
    };
    given.iter().map(parse).collect()
}

async fn targets(
    client: &Client,
    table: &RouteTable,
    nodes: &[Value],
    server: &Server,
) -> CliResult<Vec<Target>> {
    let (service, port) = match server {
        Server::Tasks { service, port } => (service, port),
        Server::Outside { host, port } => {
            let (name, address) = (host.clone(), format!("{host}:{port}"));
            return Ok(vec![Target { name, node: "no node".to_owned(), address }]);
        }
    };
    if let Some(container) = table.containers.get(service) {
        let node = nodes.iter().find(|node| at(node, "/ID") == container.node);
        return Ok(vec![Target {
            name: container.name.clone(),
            node: node.map_or("", |node| at(node, "/Description/Hostname")).to_owned(),
            address: format!("{}:{port}", container.address),
        }]);
    }
    let described: Value = client.get(&format!("/services/{service}")).await?;
    let filter = query(&json!({ "service": [service], "desired-state": ["running"] }));
    let mut tasks: Vec<Value> = client.get(&format!("/tasks?{filter}")).await?;
    tasks.retain(|task| at(task, "/Status/State") == "running");
    tasks.sort_by_key(|task| number(task, "/Slot"));
    let network = table.networks.get(service).map_or("", String::as_str);
    let target = |task: &Value| {
        let attached = list(task, "/NetworksAttachments");
        let attached = attached.iter().find(|one| at(one, "/Network/ID") == network)?;
        let (address, _) = at(attached, "/Addresses/0").split_once('/')?;
        let node = nodes.iter().find(|node| node["ID"] == task["NodeID"])?;
        let slot = task["Slot"].as_u64().map_or(at(task, "/NodeID").to_owned(), |n| n.to_string());
        Some(Target {
            name: format!("{}.{slot}", at(&described, "/Spec/Name")),
            node: at(node, "/Description/Hostname").to_owned(),
            address: std::net::SocketAddr::new(address.parse().ok()?, *port).to_string(),
        })
    };
    Ok(tasks.iter().filter_map(target).collect())
}

fn lines(trace: &Trace) -> Vec<String> {
    let servers =
        trace.servers.iter().map(|to| format!("{} on {} at {}", to.name, to.node, to.address));
    let mut lines = vec![format!("Entry point: {}", trace.entry_point)];
    lines.extend(
        trace
            .routed_at
            .iter()
            .map(|at| format!("  routed at {at}, since a trusted proxy terminated TLS")),
    );
    lines.extend(trace.visitor.map(|visitor| format!("Visitor: {visitor}")));
    for (heading, items) in [
        (format!("Router: {}", trace.router.as_deref().unwrap_or("none")), &trace.attempts),
        ("Middlewares:".to_owned(), &trace.middlewares),
        (format!("To: {}", trace.pool.as_deref().unwrap_or_default()), &servers.collect()),
    ] {
        lines.extend((!items.is_empty()).then_some(heading));
        lines.extend(items.iter().map(|item| format!("  {item}")));
    }
    lines.extend(trace.refusal.iter().chain(&trace.answer).map(|text| format!("Answer: {text}")));
    lines.extend(trace.notices.iter().map(|text| format!("Seen lately: {text}")));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_routes::Router;

    fn traced(url: &str, header: &[&str], client: &str) -> Parsed<String> {
        let router = |name: &str, rule: &str, priority| Router {
            name: name.into(),
            origin: "shop_web".into(),
            rule: format!("Host(`shop.test`) && {rule}"),
            priority,
            entry_points: vec!["websecure".into()],
            tls: true,
            pool: Some("shop".into()),
            ..Router::default()
        };
        let near = Middleware::IpAllowList {
            ranges: vec!["10.0.0.0/8".parse().unwrap()],
            client: ClientAddress::Peer,
            status: 403,
            by_visitor_alone: false,
        };
        let routers = vec![
            Router { closed: Some("no lock".into()), ..router("beta", "Header(`X-B`, `1`)", 2) },
            Router { middlewares: vec![("near".into(), near)], ..router("api", "Path(`/api`)", 1) },
        ];
        let flags = HttpTrace {
            url: url.into(),
            method: "get".into(),
            header: header.iter().map(|text| (*text).to_owned()).collect(),
            client: client.parse().unwrap(),
            output: Output::Text,
        };
        let table = RouteTable { routers, ..RouteTable::default() };
        route(&Settings::usual(), &table, &flags).map(|trace| lines(&trace).join("\n"))
    }

    #[test]
    fn a_trace_goes_by_the_visitor_of_a_trusted_front_and_names_the_loop_of_another() {
        let mut settings = Settings::usual();
        settings.entry_points.get_mut("web").unwrap().trusted = vec!["::1".parse().unwrap()];
        let shop = shoal_routes::ServiceLabels {
            labels: vec![("shoal.http.host", "shop.test"), ("shoal.http.allow", "10.0.0.1")],
            networks: vec![Default::default()],
            ..Default::default()
        };
        let table = shoal_routes::compile(&settings, &[shop], &[]);
        let traced = |client: &str, visitor: &str| {
            let flags = HttpTrace {
                url: "http://shop.test".into(),
                method: "get".into(),
                header: vec![
                    "X-Forwarded-Proto: https".into(),
                    format!("X-Forwarded-For: {visitor}"),
                ],
                client: client.parse().unwrap(),
                output: Output::Text,
            };
            route(&settings, &table, &flags).unwrap()
        };
        assert!(traced("::1", "10.0.0.1").pool.is_some());
        assert!(traced("::1", "10.0.0.2").refusal.unwrap().ends_with("does not list 10.0.0.2"));
        assert!(traced("::2", "10.0.0.1").refusal.unwrap().contains("--trusted"));
    }

    #[test]
    fn a_trace_names_the_routers_that_were_tried_and_where_a_request_ends() {
        let passed = traced("SHOP.test/x/../api", &[], "10.0.0.1").unwrap();
        assert!(passed.contains("Router: api\n  beta of shop_web, priority 2: "), "{passed}");
        assert!(passed.ends_with("Middlewares:\n  near (ip-allow-list)"), "{passed}");
        for (url, header, end) in [
            ("shop.test/api", &[][..], "403, since near does not list ::1"),
            ("shop.test/api", &["x-b: 1"], "404, since the router is closed: no lock"),
            ("http://shop.test/api", &[], "404, since no router matches"),
        ] {
            let shown = traced(url, header, "::1").unwrap();
            assert!(shown.ends_with(end), "{shown}");
        }
        assert!(traced("shop.test:8443", &[], "::1").unwrap_err().contains("port 8443"));
        assert!(traced("shop.test", &["x"], "::1").unwrap_err().contains("not a header"));
    }
}
