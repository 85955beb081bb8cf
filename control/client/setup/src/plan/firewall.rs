//! Reads the rules of ufw and firewalld. A rule for only some sources counts as open, because the
//! connection tests show whether it covers the other nodes.
use crate::Problem;
use std::fmt;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Port {
    pub(crate) number: u16,
    pub(crate) protocol: &'static str,
}

impl Port {
    /// Whether a rule's ports, such as `80,2000:3000/tcp`, include this one.
    fn is_in(self, ports: &str) -> bool {
        let (list, protocol) = ports.split_once('/').unwrap_or((ports, self.protocol));
        let includes = |range: &str| {
            let (low, high) = range.split_once([':', '-']).unwrap_or((range, range));
            low.parse::<u16>().is_ok_and(|low| low <= self.number)
                && high.parse::<u16>().is_ok_and(|high| self.number <= high)
        };
        protocol == self.protocol && list.split(',').any(includes)
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}

/// An active firewall, with the listing of its rules.
#[derive(Debug)]
pub(crate) enum Firewall {
    Ufw(String),
    Firewalld(String),
}

impl Firewall {
    pub(crate) fn parse(ufw: &[&str], firewalld: &[&str]) -> Option<Firewall> {
        if ufw.contains(&"Status: active") {
            Some(Firewall::Ufw(ufw.join("\n")))
        } else if firewalld.is_empty() {
            None
        } else {
            Some(Firewall::Firewalld(firewalld.join("\n")))
        }
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            Firewall::Ufw(_) => "ufw",
            Firewall::Firewalld(_) => "firewalld",
        }
    }

    pub(crate) fn check(&self, ports: &[Port]) -> Result<(), Problem> {
        let closed = ports.iter().filter(|port| !self.allows(**port));
        let commands = closed.map(|port| match self {
            Firewall::Ufw(_) => format!("ufw allow {port}"),
            Firewall::Firewalld(_) => {
                format!("firewall-cmd --permanent --add-port={port} && firewall-cmd --reload")
            }
        });
        let commands: Vec<String> = commands.collect();
        if commands.is_empty() { Ok(()) } else { Err(Problem::Firewall(commands.join(" && "))) }
    }

    fn allows(&self, port: Port) -> bool {
        match self {
            Firewall::Ufw(rules) => {
                let allowed = rules.lines().filter_map(|rule| rule.split_once(" ALLOW IN"));
                let mut targets = allowed.flat_map(|(target, _)| target.split_whitespace());
                rules.contains("allow (incoming)")
                    || targets.any(|word| word == "Anywhere" || port.is_in(word))
            }
            Firewall::Firewalld(rules) => {
                let mut words = rules.split([' ', '\n', '"']);
                words.any(|word| matches!(word, "ACCEPT" | "shoal") || port.is_in(word))
            }
        }
    }
}
