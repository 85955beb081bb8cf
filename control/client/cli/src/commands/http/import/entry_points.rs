//! Traefik's entry points, at the ports that its service publishes for them. Pure.
use super::plan::Reading;
use crate::{
    commands::{Parsed, http::changes::subnets},
    text::{at, list, number},
};
use ipnetwork::IpNetwork;
use serde_json::Value;
use shoal_routes::EntryPoint;
use std::{collections::BTreeMap, net::SocketAddr};

/// The entry point of Traefik's own pages, which no router uses unless it says so.
const INTERNAL: &str = "traefik";

/// The ends of the keys `allowEncoded…`, with their characters.
const ENCODED: [(&str, char); 6] = [
    ("slash", '/'),
    ("backslash", '\\'),
    ("semicolon", ';'),
    ("percent", '%'),
    ("questionmark", '?'),
    ("hash", '#'),
];

impl Reading<'_> {
    pub(super) fn entry_points(&mut self) -> Parsed<()> {
        let mut names = self.options.names("entrypoints");
        let mut points = BTreeMap::new();
        if names.is_empty() {
            names.push("http".to_owned());
        }
        let mut defaults = Vec::new();
        for name in names {
            let key = format!("entrypoints.{name}");
            let address = self.options.text(&format!("{key}.address"));
            let address = address.unwrap_or_else(|| ":80".to_owned());
            if self.options.switch(&format!("{key}.asdefault")) == Some(true) {
                defaults.push(name.clone());
            }
            match self.port(&name, &address)? {
                Some(port) => drop(points.insert(name.clone(), self.entry_point(&name, port)?)),
                None => drop(self.options.discard(&key)),
            }
        }
        if points.is_empty() {
            return Err(
                "it publishes the port of none of its entry points, and the proxy has only \
                        ports of the nodes: publish them first"
                    .to_owned(),
            );
        }
        self.resolve_redirections(&mut points);
        let is_wider = |(name, point): (&String, &EntryPoint)| {
            !defaults.contains(name) && point.redirect_to.is_none()
        };
        if !defaults.is_empty() && points.iter().any(is_wider) {
            self.stop(format!(
                "asDefault: a router that specifies no entry point would open on all, not only on \
                 {}",
                defaults.join(", ")
            ));
        }
        self.plan.settings.entry_points = points;
        Ok(())
    }

    /// The port of the nodes that leads to an entry point's address.
    fn port(&mut self, name: &str, address: &str) -> Parsed<Option<u16>> {
        let (place, protocol) = address.split_once('/').unwrap_or((address, "tcp"));
        let target = place.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        let target =
            target.ok_or_else(|| format!("entry point {name}: {address:?} has no port"))?;
        let leads_there = |port: &&Value| {
            let published = Some(at(port, "/Protocol")).filter(|protocol| !protocol.is_empty());
            number(port, "/TargetPort") == i64::from(target)
                && published.unwrap_or("tcp").eq_ignore_ascii_case(protocol)
        };
        let ports =
            ["/Endpoint/Ports", "/Spec/EndpointSpec/Ports"].map(|at| list(self.service, at));
        let ports = ports.into_iter().flatten().filter(leads_there);
        let mut ports: Vec<u16> =
            ports.filter_map(|port| number(port, "/PublishedPort").try_into().ok()).collect();
        ports.retain(|port| *port != 0);
        ports.sort_by_key(|port| (*port != target, *port));
        ports.dedup();
        match ports[..] {
            _ if name == INTERNAL => return Ok(None),
            [_, ..]
                if place.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback())
                    || place.starts_with("localhost:") =>
            {
                self.note(format!("entry point {name} is left out: no client reaches {place}"));
                return Ok(None);
            }
            [] => self.note(format!("entry point {name} is left out: {target} is not published")),
            _ if !protocol.eq_ignore_ascii_case("tcp") => {
                self.stop(format!(
                    "entry point {name}: UDP is not routed; publish its service's port"
                ));
                return Ok(None);
            }
            [_] => {}
            [first, second, ..] => {
                self.stop(format!("entry point {name} gets only port {first}, and not {second}"));
            }
        }
        if ports.first() != Some(&target) && protocol.eq_ignore_ascii_case("tcp") {
            self.plan.moved_ports.push((name.to_owned(), target, ports.first().copied()));
        }
        Ok(ports.first().copied())
    }

    fn entry_point(&mut self, name: &str, port: u16) -> Parsed<EntryPoint> {
        let key = |rest: &str| format!("entrypoints.{name}.{rest}");
        let mut trusted = self.options.list(&key("forwardedheaders.trustedips"));
        if self.options.switch(&key("forwardedheaders.insecure")) == Some(true) {
            trusted = vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()];
            self.note(format!("entry point {name} trusts the forwarding headers of all clients"));
        }
        let proxy_protocol = self.proxy_protocol(name)?;
        let tls = self.options.section(&key("http.tls"));
        if self.options.discard(&key("http.tls.domains")) {
            self.note(format!(
                "entry point {name} has tls.domains: to renew a wildcard, name it at a router"
            ));
        }
        let options = self.options.text(&key("http.tls.options"));
        if let Some(options) = options.filter(|own| own.split('@').next() != Some("default")) {
            self.stop(format!(
                "entry point {name} has tls.options {options}: call them default, or name them at \
                 each router"
            ));
        }
        if self.options.discard(&key("http3")) {
            self.note(format!("entry point {name} does not support HTTP/3; clients use HTTP/2"));
        }
        let redirection = |rest: &str| key(&format!("http.redirections.entrypoint.{rest}"));
        if self.options.text(&redirection("scheme")).is_some_and(|scheme| scheme != "https") {
            self.stop(format!("entry point {name} redirects to a scheme other than https"));
        }
        if self.options.switch(&redirection("permanent")) == Some(false) {
            self.note(format!("the redirection of entry point {name} becomes permanent"));
        }
        Ok(EntryPoint {
            port,
            redirect_to: self.options.text(&redirection("to")),
            tls,
            resolver: self.options.text(&key("http.tls.certresolver")),
            refuse_encoded: self.refused_characters(&key("http.encodedcharacters.allowencoded")),
            raw_paths: self.options.switch(&key("http.sanitizepath")) == Some(false),
            middlewares: self.options.list(&key("http.middlewares")),
            trusted: subnets(&trusted).map_err(|why| format!("entry point {name}: {why}"))?,
            proxy_protocol,
        })
    }

    fn refused_characters(&mut self, keys: &str) -> Option<String> {
        if self.options.switch(&format!("{keys}nullcharacter")) == Some(true) {
            self.note("allowEncodedNullCharacter: a path with %00 always gets 400");
        }
        let refused = ENCODED
            .iter()
            .filter(|(end, _)| self.options.switch(&format!("{keys}{end}")) == Some(false));
        Some(String::from_iter(refused.map(|(_, one)| one))).filter(|all| !all.is_empty())
    }

    fn proxy_protocol(&mut self, name: &str) -> Parsed<Option<Vec<IpNetwork>>> {
        let key = format!("entrypoints.{name}.proxyprotocol");
        let mut senders = self.options.list(&format!("{key}.trustedips"));
        if self.options.switch(&format!("{key}.insecure")) == Some(true) {
            senders = vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()];
        }
        if senders.is_empty() {
            return Ok(None);
        }
        self.note(format!(
            "entry point {name} requires the PROXY protocol from {}; Traefik also served them \
             without it",
            senders.join(", ")
        ));
        subnets(&senders).map(Some).map_err(|why| format!("entry point {name}: {why}"))
    }

    /// Traefik also takes a port such as `:443` for the target, which is one as clients see it.
    fn resolve_redirections(&mut self, points: &mut BTreeMap<String, EntryPoint>) {
        let ports: Vec<(String, u16)> = points.iter().map(|(n, at)| (n.clone(), at.port)).collect();
        for (name, point) in points {
            let Some(to) = point.redirect_to.take() else { continue };
            let target = ports.iter().find(|(name, port)| *name == to || format!(":{port}") == to);
            point.redirect_to = target.map(|(name, _)| name.clone());
            if target.is_none() {
                self.stop(format!("entry point {name} redirects to {to}, which is not published"));
            }
        }
    }
}
