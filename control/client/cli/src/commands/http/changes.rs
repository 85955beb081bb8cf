//! What the flags of `enable` and `resolver`, and the files that they name, make of the settings.
use crate::{
    args::{AuthorityFlags, HttpEnable, PortChallenge, ResolverAdd},
    commands::Parsed,
};
use ipnetwork::IpNetwork;
use serde_json::{Value, json};
use shoal_routes::{Challenge, DEFAULT_RESOLVER, Resolver, Settings};
use std::{
    fs, io,
    net::{IpAddr, SocketAddr},
    path::Path,
};

const DNS_PORT: u16 = 53;

/// The settings after `enable`. `present` is `None` while the proxy is off.
pub(super) fn enabled(present: Option<Settings>, flags: &HttpEnable) -> Parsed<Settings> {
    let mut settings = match &flags.settings {
        Some(file) => whole(&read(file)?).map_err(|e| format!("{}: {e}", file.display()))?,
        None => present.unwrap_or_else(Settings::usual),
    };
    let AuthorityFlags { email, ca, ca_root, challenge, profile } = &flags.authority;
    if email.is_some()
        || ca.is_some()
        || ca_root.is_some()
        || challenge.is_some()
        || profile.is_some()
    {
        let resolver = settings.resolvers.entry(DEFAULT_RESOLVER.to_owned());
        set_authority(resolver.or_insert_with(usual_resolver), &flags.authority)?;
    }
    if let Some(label) = &flags.node_label {
        settings.node_label = filled(label);
    }
    set_entry_points(&mut settings, flags)?;
    set_aliases(&mut settings, flags)?;
    if let Some(secret) = &flags.default_certificate {
        settings.default_certificate = filled(secret);
    }
    if let Some(configs) = &flags.configs {
        settings.configs = configs.iter().filter_map(|name| filled(name)).collect();
    }
    settings.exclusive_hosts = flags.exclusive_hosts.or(settings.exclusive_hosts).filter(|on| *on);
    for (setting, flag) in [
        (&mut settings.access_log, flags.access_log),
        (&mut settings.exposed_by_default, flags.exposed_by_default),
        (&mut settings.insecure_skip_verify, flags.insecure_skip_verify),
    ] {
        *setting = flag.unwrap_or(*setting);
    }
    Ok(settings)
}

/// The settings after `resolver add`.
pub(super) fn with_resolver(present: &Settings, flags: &ResolverAdd) -> Parsed<Settings> {
    let mut settings = present.clone();
    let resolver = settings.resolvers.entry(flags.name.clone()).or_insert_with(usual_resolver);
    set_authority(resolver, &flags.authority)?;
    if let Some(account) = &flags.external_account {
        resolver.external_account = Some(account.clone());
    }
    if let Some(servers) = &flags.name_servers {
        let servers = servers.iter().filter_map(|server| filled(server));
        resolver.name_servers = servers.map(|server| name_server(&server)).collect();
    }
    resolver.delay_seconds = flags.delay.or(resolver.delay_seconds).filter(|delay| *delay > 0);
    resolver.propagation_seconds = flags.propagation_timeout.or(resolver.propagation_seconds);
    let secret = flags.secret.clone();
    if let Some(server) = &flags.rfc2136 {
        resolver.challenge = Challenge::Rfc2136 {
            server: name_server(server),
            key: flags.tsig_key.clone().unwrap_or_default(),
            algorithm: flags.tsig_algorithm.clone().unwrap_or_else(|| "hmac-sha256".to_owned()),
            secret: secret.unwrap_or_default(),
        };
    } else if flags.cloudflare {
        let (api, zone_secret) = (flags.cloudflare_api.clone(), flags.zone_secret.clone());
        resolver.challenge =
            Challenge::Cloudflare { secret: secret.unwrap_or_default(), api, zone_secret };
    } else if let Some(program) = flags.dns_command.clone() {
        resolver.challenge = Challenge::Command { program, secret };
    }
    Ok(settings)
}

/// The settings after `resolver rm`.
pub(super) fn without_resolvers(present: &Settings, names: &[String]) -> Parsed<Settings> {
    if let Some(name) = names.iter().find(|name| !present.resolvers.contains_key(*name)) {
        return Err(format!("there is no resolver {name}: see `shoal http inspect`"));
    }
    let mut settings = present.clone();
    settings.resolvers.retain(|name, _| !names.contains(name));
    Ok(settings)
}

/// Let's Encrypt, by HTTP-01.
pub(super) fn usual_resolver() -> Resolver {
    Settings::usual().resolvers.remove(DEFAULT_RESOLVER).unwrap_or_default()
}

/// A name server with its port, which may have been left out.
pub(super) fn name_server(given: &str) -> String {
    match given.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => SocketAddr::new(address, DNS_PORT).to_string(),
        Err(_) if given.contains(':') => given.to_owned(),
        Err(_) => format!("{given}:{DNS_PORT}"),
    }
}

/// Addresses and prefixes, without empty entries.
pub(super) fn subnets(given: &[String]) -> Parsed<Vec<IpNetwork>> {
    let parse =
        |text: String| text.parse().map_err(|_| format!("{text:?} is not an address or prefix"));
    given.iter().filter_map(|text| filled(text)).map(parse).collect()
}

fn set_authority(resolver: &mut Resolver, flags: &AuthorityFlags) -> Parsed<()> {
    if let Some(email) = &flags.email {
        resolver.email = filled(email);
    }
    if let Some(ca) = &flags.ca {
        let directory = (ca != "own").then(|| ca.clone());
        if directory != resolver.directory {
            // These belong to the former CA.
            (resolver.roots, resolver.external_account) = (None, None);
            resolver.profile = None;
        }
        resolver.directory = directory;
    }
    if let Some(profile) = &flags.profile {
        resolver.profile = filled(profile);
    }
    if let Some(file) = &flags.ca_root {
        let roots = read(file)?;
        // The settings are shown to all who may inspect them.
        if !roots.contains("-----BEGIN CERTIFICATE-----") || roots.contains("PRIVATE KEY") {
            return Err(format!("{} must have certificates in PEM, and no key", file.display()));
        }
        resolver.roots = Some(roots);
    }
    match flags.challenge {
        Some(PortChallenge::Http) => resolver.challenge = Challenge::Http,
        Some(PortChallenge::TlsAlpn) => resolver.challenge = Challenge::TlsAlpn,
        None => {}
    }
    Ok(())
}

fn set_aliases(settings: &mut Settings, flags: &HttpEnable) -> Parsed<()> {
    for name in &flags.alias_rm {
        let all = settings.aliases.values_mut();
        let removed = all.flat_map(|names| names.extract_if(.., |n| n.eq_ignore_ascii_case(name)));
        if removed.count() == 0 {
            return Err(format!("there is no alias {name}: see `shoal http inspect`"));
        }
    }
    for (network, name) in &flags.alias {
        let names = settings.aliases.entry(network.clone()).or_default();
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
    settings.aliases.retain(|_, names| !names.is_empty());
    Ok(())
}

fn set_entry_points(settings: &mut Settings, flags: &HttpEnable) -> Parsed<()> {
    let points = &mut settings.entry_points;
    for name in &flags.entry_point_rm {
        let missing = || format!("there is no entry point {name}: see `shoal http inspect`");
        points.remove(name).ok_or_else(missing)?;
    }
    for (name, port) in &flags.entry_point {
        points.entry(name.clone()).or_default().port = *port;
    }
    if let Some(trusted) = &flags.trusted {
        let trusted = subnets(trusted).map_err(|error| format!("--trusted: {error}"))?;
        points.values_mut().for_each(|point| point.trusted.clone_from(&trusted));
    }
    if let Some(senders) = &flags.proxy_protocol {
        let senders = subnets(senders).map_err(|error| format!("--proxy-protocol: {error}"))?;
        let senders = Some(senders).filter(|senders| !senders.is_empty());
        points.values_mut().for_each(|point| point.proxy_protocol.clone_from(&senders));
    }
    Ok(())
}

/// Reads whole settings. Stored ones may have keys of later versions, so their type ignores unknown
/// keys. Those of a user are found since they are missing when the settings are written again.
fn whole(text: &str) -> Parsed<Settings> {
    let given = shoal_routes::read_document(text, false).map_err(|e| e.to_string())?;
    if !given.is_object() {
        return Err(
            "the file has no settings: start from the output of `shoal http inspect`".to_owned()
        );
    }
    let settings: Settings = serde_json::from_value(given.clone()).map_err(|error| {
        let cause = error.to_string();
        match wrong_key(&given, &cause, &|whole| whole) {
            Some(key) if !cause.starts_with("missing") => format!("{key}: {cause}"),
            _ => cause,
        }
    })?;
    known_keys(&given, &json!(settings), "")?;
    Ok(settings)
}

/// The deepest key that gives an error all by itself. `wrap` puts a part back into its place.
fn wrong_key(part: &Value, cause: &str, wrap: &dyn Fn(Value) -> Value) -> Option<String> {
    part.as_object()?.iter().find_map(|(key, value)| {
        let wrap = |value: Value| wrap(json!({ key: value }));
        let error = serde_json::from_value::<Settings>(wrap(value.clone())).err()?;
        (error.to_string() == cause).then(|| match wrong_key(value, cause, &wrap) {
            Some(below) => format!("{key}.{below}"),
            None => key.clone(),
        })
    })
}

fn known_keys(given: &Value, understood: &Value, path: &str) -> Parsed<()> {
    let (Some(given), Some(understood)) = (given.as_object(), understood.as_object()) else {
        return Ok(());
    };
    given.iter().try_for_each(|(key, value)| match understood.get(key) {
        Some(known) => known_keys(value, known, &format!("{path}{key}.")),
        // Some keys are not written while they are empty.
        None if [Value::Null, json!([]), json!({})].contains(value) => Ok(()),
        None => {
            let keys: Vec<&str> = understood.keys().map(String::as_str).collect();
            Err(format!("unknown key {path}{key}: the keys there are {}", keys.join(", ")))
        }
    })
}

fn read(file: &Path) -> Parsed<String> {
    let text = match file == Path::new("-") {
        true => io::read_to_string(io::stdin()),
        false => fs::read_to_string(file),
    };
    text.map_err(|error| format!("read {}: {error}", file.display()))
}

fn filled(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{HttpCommand, ResolverCommand};
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(subcommand)]
        command: HttpCommand,
    }

    fn after(present: &Settings, line: &str) -> Parsed<Settings> {
        let words = shell_words::split(&format!("http {line}")).unwrap();
        match Cli::try_parse_from(words).map_err(|error| error.to_string())?.command {
            HttpCommand::Enable(flags) => enabled(Some(present.clone()), &flags),
            HttpCommand::Resolver(ResolverCommand::Add(flags)) => with_resolver(present, &flags),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_what_the_flags_name_is_changed() {
        let line = "enable --email a@b.test --access-log --trusted '10.0.0.0/8, ::1' --config a,b \
                    --entry-point web=8080 --entry-point db=5432 --node-label edge \
                    --proxy-protocol ::1";
        let first = after(&Settings::usual(), line).unwrap();
        assert_eq!(first.entry_points["db"].trusted.len(), 2);
        assert_eq!(first.entry_points["db"].proxy_protocol, Some(vec!["::1".parse().unwrap()]));
        assert_eq!((first.entry_points["web"].port, first.configs.len()), (8080, 2));
        assert_eq!(after(&first, "enable").unwrap(), first);

        let line = "enable --email '' --access-log=false --trusted '' --config '' --node-label '' \
                    --entry-point web=80 --entry-point-rm db --proxy-protocol ''";
        assert_eq!(after(&first, line).unwrap(), Settings::usual());
    }

    #[test]
    fn aliases_the_default_certificate_and_waits_are_set_and_removed() {
        let line = "enable --alias a=Login.test --alias a=login.test. --default-certificate c";
        let set = after(&Settings::usual(), line).unwrap();
        assert_eq!(
            json!([set.aliases, set.default_certificate]),
            json!([{ "a": ["login.test"] }, "c"])
        );
        let undo = "enable --alias-rm login.test --default-certificate ''";
        assert_eq!(after(&set, undo).unwrap(), Settings::usual());
        assert!(after(&Settings::usual(), undo).unwrap_err().contains("no alias"));
        let slow = after(&set, "resolver add z --delay 90 --propagation-timeout 15m").unwrap();
        let slow = &after(&slow, "resolver add z").unwrap().resolvers["z"];
        assert_eq!((slow.delay_seconds, slow.propagation_seconds), (Some(90), Some(900)));
    }

    #[test]
    fn a_profile_stays_until_it_is_cleared_or_the_ca_changes() {
        let set = after(&Settings::usual(), "enable --profile tlsserver").unwrap();
        let profile = |line: &str| after(&set, line).unwrap().resolvers["default"].profile.clone();
        assert_eq!(profile("enable --email a@b.test").as_deref(), Some("tlsserver"));
        assert_eq!(profile("resolver add default --profile ''"), None);
        assert_eq!(profile("enable --ca own"), None);
    }

    #[test]
    fn a_proof_by_dns_needs_all_its_parts() {
        let add = |flags: &str| {
            let settings = after(&Settings::usual(), &format!("resolver add zone {flags}"));
            settings.map(|settings| json!(settings.resolvers["zone"].challenge))
        };
        assert_eq!(
            add("--rfc2136 ::1 --tsig-key k --secret s").unwrap()["rfc2136"],
            json!({ "server": "[::1]:53", "key": "k", "algorithm": "hmac-sha256", "secret": "s" })
        );
        assert_eq!(add("--cloudflare --secret s").unwrap()["cloudflare"]["secret"], "s");
        assert_eq!(add("--dns-command /bin/x").unwrap()["command"]["program"], "/bin/x");
        for wrong in ["--cloudflare", "--secret s", "--rfc2136 ::1 --secret s"] {
            assert!(add(wrong).unwrap_err().contains("required"), "{wrong}");
        }
        assert!(add("--challenge http --dns-command x").unwrap_err().contains("cannot be used"));
    }

    #[test]
    fn a_misspelt_key_of_a_file_is_refused_by_its_name() {
        assert_eq!(whole(&json!(Settings::usual()).to_string()).unwrap(), Settings::usual());
        let yaml = "\u{feff}entry-points:\r\n  web: {port: 80, trusted: [10.0.0.1]}\r\n";
        assert_eq!(whole(yaml).unwrap().entry_points["web"].port, 80);
        let error = whole(&yaml.replace("trusted", "trustd")).unwrap_err();
        assert!(error.starts_with("unknown key entry-points.web.trustd: "), "{error}");
        let error = whole(&yaml.replace("80", "'80'")).unwrap_err();
        assert!(error.starts_with("entry-points.web.port: invalid type"), "{error}");
        let nested = "resolvers: {a: {challenge: {cloudflare: {secret: s, url: u}}}}";
        assert!(whole(nested).unwrap_err().contains("resolvers.a.challenge.cloudflare.url"));
        assert!(whole("").is_err());
    }
}
