//! The `resolv.conf` of a container.

use shoal_containers::DnsDefaults;
use shoal_model::docker;

/// Address of the name server that containers on users' networks have.
const NAME_SERVER: &str = "127.0.0.11";
/// Used if the host has no resolver that containers can reach (Docker's choice).
const PUBLIC: [&str; 2] = ["8.8.8.8", "8.8.4.4"];
/// Keywords of the lines that are written anew.
const REPLACED: [&str; 4] = ["nameserver", "search", "domain", "options"];

/// Which name servers a container can reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// All of the host's, since it is in the host's network namespace.
    Host,
    /// All but those on the host's loopback interface.
    Outside,
    /// The node's name server, which forwards to the others.
    NameServer,
}

impl Reach {
    /// Whether a container with this file asks the node's name server.
    pub fn is_name_server(file: &str) -> bool {
        file.lines().next().and_then(|line| line.strip_prefix("nameserver ")) == Some(NAME_SERVER)
    }
}

/// What a container or service has instead of the host's settings. An empty list replaces nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct DnsSettings<'a> {
    servers: &'a [String],
    search: &'a [String],
    options: &'a [String],
}

impl<'a> DnsSettings<'a> {
    /// These settings, with the daemon's in the place of each empty list.
    #[must_use]
    pub fn or(self, daemon: &'a DnsDefaults) -> DnsSettings<'a> {
        let or = |own: &'a [String], other: &'a [String]| if own.is_empty() { other } else { own };
        DnsSettings {
            servers: or(self.servers, &daemon.servers),
            search: or(self.search, &daemon.search),
            options: or(self.options, &daemon.options),
        }
    }

    /// Which name servers a container on the default bridge asks. It reaches one of the daemon's on
    /// the host's loopback interface only through the node's name server.
    pub fn reach_on_bridge(self, daemon: &DnsDefaults) -> Reach {
        match self.servers.is_empty() && daemon.servers.iter().any(|server| is_loopback(server)) {
            true => Reach::NameServer,
            false => Reach::Outside,
        }
    }
}

impl<'a> From<&'a docker::HostConfig> for DnsSettings<'a> {
    fn from(config: &'a docker::HostConfig) -> Self {
        DnsSettings {
            servers: config.dns.as_deref().unwrap_or_default(),
            search: config.dns_search.as_deref().unwrap_or_default(),
            options: config.dns_options.as_deref().unwrap_or_default(),
        }
    }
}

impl<'a> From<&'a docker::TaskSpecContainerSpecDnsConfig> for DnsSettings<'a> {
    fn from(config: &'a docker::TaskSpecContainerSpecDnsConfig) -> Self {
        DnsSettings {
            servers: config.nameservers.as_deref().unwrap_or_default(),
            search: config.search.as_deref().unwrap_or_default(),
            options: config.options.as_deref().unwrap_or_default(),
        }
    }
}

/// Builds the file from the host's. Servers, search domains and options of the container replace
/// those of the host.
pub fn resolv_conf(file: &str, dns: DnsSettings<'_>, reach: Reach) -> String {
    let of_host = |keywords: &[&str]| -> Vec<Vec<String>> {
        let lines = file.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let lines = lines.filter(|words| words.first().is_some_and(|word| keywords.contains(word)));
        lines.map(|words| words[1..].iter().map(|word| (*word).to_owned()).collect()).collect()
    };
    let own = |list: &[String]| (!list.is_empty()).then(|| list.to_vec());

    let mut servers = own(dns.servers).unwrap_or_else(|| {
        let mut servers = of_host(&["nameserver"]).concat();
        servers.retain(|server| reach == Reach::Host || !is_loopback(server));
        servers
    });
    if reach == Reach::NameServer {
        servers = vec![NAME_SERVER.to_owned()];
    } else if servers.is_empty() && reach == Reach::Outside {
        servers = PUBLIC.map(str::to_owned).to_vec();
    }
    // Of several lines with search domains the last one counts (resolv.conf(5)).
    let of_host_search = || of_host(&["search", "domain"]).pop().unwrap_or_default();
    let mut search = own(dns.search).unwrap_or_else(of_host_search);
    // In Docker `.` means that there are none.
    search.retain(|domain| domain != ".");
    let mut options = own(dns.options).unwrap_or_else(|| of_host(&["options"]).concat());
    if reach == Reach::NameServer {
        options.retain(|option| !is_ndots(option));
        // Of several `ndots` glibc takes the last and musl the first, so only the last is kept.
        let chosen = dns.options.iter().rfind(|option| is_ndots(option));
        // Names of containers have no dots. With the host's `ndots`, clients would try the search
        // domains first, where a wildcard hides every service (moby/moby#41819).
        options.push(chosen.map_or("ndots:0", String::as_str).to_owned());
    }

    let mut text: String = servers.iter().map(|server| format!("nameserver {server}\n")).collect();
    for (keyword, words) in [("search", search), ("options", options)] {
        if !words.is_empty() {
            text.push_str(&format!("{keyword} {}\n", words.join(" ")));
        }
    }
    // Other lines, such as `sortlist`, stay as they are. Comments may speak of what was replaced.
    for line in file.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if line.split_whitespace().next().is_some_and(|word| !REPLACED.contains(&word)) {
            text.push_str(&format!("{line}\n"));
        }
    }
    text
}

fn is_ndots(option: &str) -> bool {
    option.starts_with("ndots:")
}

/// Whether a server of the host is out of reach for containers.
fn is_loopback(server: &str) -> bool {
    server.starts_with("127.") || server == "::1"
}

/// Whether a container needs the file with the servers behind systemd-resolved: it queries the
/// host's servers itself, and all in this file are on the host's loopback interface.
pub fn needs_upstream_file(file: &str, reach: Reach) -> bool {
    let mut servers = file.lines().filter_map(|line| line.trim().strip_prefix("nameserver"));
    reach == Reach::Outside && servers.all(|server| is_loopback(server.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const HOST: &str = "# by hand\nnameserver 127.0.0.1\nnameserver 192.0.2.1\n\
                        domain old.example\nsearch corp.example lab\noptions edns0\n";

    fn conf(own: Value, reach: Reach) -> String {
        let config: docker::HostConfig = serde_json::from_value(own).unwrap();
        resolv_conf(HOST, (&config).into(), reach)
    }

    #[test]
    fn a_container_has_the_hosts_resolvers_as_far_as_it_reaches_them() {
        let rest = "search corp.example lab\noptions edns0\n";
        let host = format!("nameserver 127.0.0.1\nnameserver 192.0.2.1\n{rest}");
        assert_eq!(conf(json!({}), Reach::Host), host);
        assert_eq!(conf(json!({}), Reach::Outside), format!("nameserver 192.0.2.1\n{rest}"));
        let named = "nameserver 127.0.0.11\nsearch corp.example lab\noptions edns0 ndots:0\n";
        assert_eq!(conf(json!({}), Reach::NameServer), named);
        let none = DnsSettings::default();
        let public = "nameserver 8.8.8.8\nnameserver 8.8.4.4\n";
        assert_eq!(resolv_conf("nameserver 127.0.0.53\n", none, Reach::Outside), public);
    }

    #[test]
    fn only_a_container_that_cannot_reach_the_hosts_servers_needs_those_behind_them() {
        let stub = "nameserver 127.0.0.53\noptions x\n";
        assert!(needs_upstream_file(stub, Reach::Outside));
        assert!(!needs_upstream_file(HOST, Reach::Outside));
        assert!(!needs_upstream_file(stub, Reach::NameServer));
    }

    #[test]
    fn the_name_server_is_asked_with_the_last_ndots_only() {
        let own = json!({ "DnsSearch": ["."], "DnsOptions": ["ndots:1", "timeout:1", "ndots:2"] });
        let expected = "nameserver 127.0.0.11\noptions timeout:1 ndots:2\n";
        assert_eq!(conf(own, Reach::NameServer), expected);
    }

    #[test]
    fn the_name_server_is_asked_with_a_chosen_ndots_but_not_with_the_hosts() {
        let host = "nameserver 192.0.2.1\noptions ndots:5 edns0\n";
        let none = DnsSettings::default();
        let expected = "nameserver 127.0.0.11\noptions edns0 ndots:0\n";
        assert_eq!(resolv_conf(host, none, Reach::NameServer), expected);
        for reach in [Reach::Host, Reach::Outside] {
            assert_eq!(resolv_conf(host, none, reach), host, "it has no service names to lose");
        }
        let daemon = DnsDefaults { options: vec!["ndots:2".to_owned()], ..DnsDefaults::default() };
        let own = DnsSettings { options: &daemon.options, ..none };
        for chosen in [own, none.or(&daemon)] {
            let expected = "nameserver 127.0.0.11\noptions ndots:2\n";
            assert_eq!(resolv_conf(host, chosen, Reach::NameServer), expected);
        }
    }

    #[test]
    fn the_daemons_settings_replace_the_hosts_but_not_the_containers() {
        let list = |word: &str| vec![word.to_owned()];
        let mut daemon = DnsDefaults {
            servers: list("192.0.2.53"),
            search: list("daemon.example"),
            options: list("rotate"),
        };
        let none = DnsSettings::default();
        let expected = "nameserver 192.0.2.53\nsearch daemon.example\noptions rotate\n";
        assert_eq!(resolv_conf(HOST, none.or(&daemon), none.reach_on_bridge(&daemon)), expected);
        let servers = list("192.0.2.9");
        let own = DnsSettings { servers: &servers, ..none };
        let expected = "nameserver 192.0.2.9\nsearch daemon.example\noptions rotate\n";
        assert_eq!(resolv_conf(HOST, own.or(&daemon), Reach::Outside), expected);
        daemon.servers = list("127.0.0.1");
        let reach = [none, own].map(|dns| dns.reach_on_bridge(&daemon));
        assert_eq!(reach, [Reach::NameServer, Reach::Outside]);
    }

    #[test]
    fn the_hosts_other_directives_stay() {
        let host = "; by hand\r\nsortlist 192.0.2.0\r\n\r\nnameserver 192.0.2.1\r\n";
        let conf = resolv_conf(host, DnsSettings::default(), Reach::Host);
        assert_eq!(conf, "nameserver 192.0.2.1\nsortlist 192.0.2.0\n");
    }

    #[test]
    fn its_own_settings_replace_the_hosts() {
        let own = json!({ "Dns": ["192.0.2.9"], "DnsSearch": ["."], "DnsOptions": ["ndots:2"] });
        let expected = "nameserver 192.0.2.9\noptions ndots:2\n";
        assert_eq!(conf(own.clone(), Reach::Outside), expected);
        let expected = "nameserver 127.0.0.11\noptions ndots:2\n";
        assert_eq!(conf(own, Reach::NameServer), expected);
    }
}
