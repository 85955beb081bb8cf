//! Dockerfile instructions that change an image's configuration: `--change` of `docker commit` and
//! `docker import`. Pure.
use shoal_common::durations;
use shoal_containers::parse_signal;
use shoal_model::docker::{ContainerConfig, HealthConfig};
use std::{iter::Peekable, path::Path, str::Chars};

/// The shell for commands that are no JSON list.
const SHELL: [&str; 2] = ["/bin/sh", "-c"];
/// Shortest interval of a health check in ns (Docker's).
const MIN_INTERVAL: i64 = 1_000_000;
/// Maximum nesting of variables in the defaults of others.
const MAX_DEPTH: usize = 32;

/// Applies instructions to a configuration. Each text has one or several.
///
/// # Errors
/// With Docker's text for the first instruction that is not valid.
pub(super) fn apply<'t>(
    config: &mut ContainerConfig,
    changes: impl Iterator<Item = &'t str>,
) -> Result<(), String> {
    let mut has_command = false;
    for line in lines(&changes.collect::<Vec<_>>().join("\n")) {
        let (name, rest) = split_word(&line);
        instruction(config, &mut has_command, name, rest)?;
    }
    Ok(())
}

/// Instructions without comments, each in one line.
fn lines(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    let texts = text.lines().map(str::trim_start);
    for next in texts.filter(|next| !next.is_empty() && !next.starts_with('#')) {
        let end = next.trim_end_matches([' ', '\t']);
        match end.strip_suffix('\\').filter(|rest| !rest.ends_with('\\')) {
            Some(part) => line.push_str(part),
            None => {
                line.push_str(next);
                lines.push(std::mem::take(&mut line));
            }
        }
    }
    lines.push(line);
    lines.retain(|line| !line.trim().is_empty());
    lines
}

/// The first word of a text, and the rest without surrounding space.
fn split_word(text: &str) -> (&str, &str) {
    let text = text.trim();
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

fn instruction(
    config: &mut ContainerConfig,
    has_command: &mut bool,
    name: &str,
    rest: &str,
) -> Result<(), String> {
    let env = config.env.clone().unwrap_or_default();
    let upper = name.to_uppercase();
    match upper.as_str() {
        "ENV" | "EXPOSE" | "HEALTHCHECK" | "LABEL" | "ONBUILD" | "STOPSIGNAL" | "USER"
        | "VOLUME" | "WORKDIR"
            if rest.is_empty() =>
        {
            return Err(format!("{upper} requires at least one argument"));
        }
        "CMD" => {
            config.cmd = Some(command(rest, config.shell.as_deref())?);
            *has_command = true;
        }
        "ENTRYPOINT" => {
            config.entrypoint = Some(command(rest, config.shell.as_deref())?);
            // The former command was meant for the former entry point.
            if !*has_command {
                config.cmd = None;
            }
        }
        "ENV" => {
            for (key, value) in pairs(&upper, rest, &env)? {
                set(config.env.get_or_insert_default(), &key, &value);
            }
        }
        "EXPOSE" => {
            let ports = config.exposed_ports.get_or_insert_default();
            for text in expand(rest, &env)?.split_whitespace() {
                insert(ports, exposed(text)?);
            }
        }
        "HEALTHCHECK" => config.healthcheck = Some(health(rest)?),
        "LABEL" => config.labels.get_or_insert_default().extend(pairs(&upper, rest, &env)?),
        "ONBUILD" => {
            trigger(rest)?;
            config.on_build.get_or_insert_default().push(rest.to_owned());
        }
        "STOPSIGNAL" => {
            let signal = expand(rest, &env)?;
            parse_signal(&signal).ok_or_else(|| format!("invalid signal: {signal}"))?;
            config.stop_signal = Some(signal);
        }
        "USER" => config.user = Some(expand(rest, &env)?),
        "VOLUME" => {
            let paths = match list(rest)? {
                Some(paths) => paths,
                None => rest.split_whitespace().map(str::to_owned).collect(),
            };
            let paths = paths.iter().map(|path| expand(path.trim(), &env));
            let paths = paths.collect::<Result<Vec<_>, _>>()?;
            if paths.iter().any(String::is_empty) {
                return Err("VOLUME specified can not be an empty string".to_owned());
            }
            insert(config.volumes.get_or_insert_default(), paths);
        }
        "WORKDIR" => {
            let path = expand(rest, &env)?;
            let current = config.working_dir.as_deref().unwrap_or_default();
            config.working_dir = Some(below(current, &path));
        }
        _ => return Err(format!("{name} is not a valid change command")),
    }
    Ok(())
}

/// Adds texts to a list that has each of them once.
fn insert(list: &mut Vec<String>, texts: Vec<String>) {
    for text in texts {
        if !list.contains(&text) {
            list.push(text);
        }
    }
}

/// Sets a variable in a list of `KEY=value`.
fn set(env: &mut Vec<String>, key: &str, value: &str) {
    let entry = format!("{key}={value}");
    match env.iter_mut().find(|entry| entry.split('=').next() == Some(key)) {
        Some(known) => *known = entry,
        None => env.push(entry),
    }
}

/// A JSON list of texts; `None` if it is no list.
fn list(text: &str) -> Result<Option<Vec<String>>, String> {
    let Ok(values) = serde_json::from_str::<Vec<serde_json::Value>>(text) else { return Ok(None) };
    let texts = values.iter().map(|value| value.as_str().map(str::to_owned));
    let wrong = "when using JSON array syntax, arrays must be comprised of strings only";
    texts.collect::<Option<Vec<_>>>().map(Some).ok_or_else(|| wrong.to_owned())
}

/// A command as a JSON list, or as a text for the shell.
fn command(text: &str, shell: Option<&[String]>) -> Result<Vec<String>, String> {
    if let Some(list) = list(text)? {
        return Ok(list);
    }
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let shell = shell.filter(|shell| !shell.is_empty());
    let shell = shell.map_or_else(|| SHELL.map(str::to_owned).to_vec(), <[String]>::to_vec);
    Ok(shell.into_iter().chain([text.to_owned()]).collect())
}

/// `KEY=value …`, or a single `KEY value`.
fn pairs(name: &str, rest: &str, env: &[String]) -> Result<Vec<(String, String)>, String> {
    let words = words(rest);
    let mut given = Vec::new();
    if words.first().is_some_and(|first| !first.contains('=')) {
        let (key, value) = split_word(rest);
        if value.is_empty() {
            return Err(format!("{name} must have two arguments"));
        }
        given.push((key, value));
    } else {
        for word in &words {
            given.push(word.split_once('=').ok_or_else(|| {
                format!("Syntax error - can't find = in {word:?}. Must be of the form: name=value")
            })?);
        }
    }
    let mut pairs = Vec::new();
    for (key, value) in given {
        let key = expand(key, env)?;
        if key.is_empty() {
            return Err(format!("{name} names can not be blank"));
        }
        pairs.push((key, expand(value, env)?));
    }
    Ok(pairs)
}

/// Splits a text at spaces that are neither quoted nor escaped. Quotes and escapes stay.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('\\', None | Some('"')) => {
                word.push(c);
                word.extend(chars.next());
                continue;
            }
            ('"' | '\'', None) => quote = Some(c),
            (_, Some(open)) if c == open => quote = None,
            (_, None) if c.is_whitespace() => {
                words.push(std::mem::take(&mut word));
                continue;
            }
            _ => {}
        }
        word.push(c);
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Removes quotes and escapes, and replaces variables.
fn expand(text: &str, env: &[String]) -> Result<String, String> {
    Expansion { chars: text.chars().peekable(), env, depth: 0 }.until(None)
}

/// A text whose variables are being replaced.
struct Expansion<'t> {
    chars: Peekable<Chars<'t>>,
    env: &'t [String],
    /// Number of open braces.
    depth: usize,
}

impl Expansion<'_> {
    /// Expands the text up to `end`, or to its own end.
    fn until(&mut self, end: Option<char>) -> Result<String, String> {
        let mut out = String::new();
        while let Some(c) = self.chars.next() {
            match c {
                _ if Some(c) == end => return Ok(out),
                '\'' => loop {
                    match self.chars.next().ok_or_else(|| unmatched("single"))? {
                        '\'' => break,
                        c => out.push(c),
                    }
                },
                '"' => loop {
                    match self.chars.next().ok_or_else(|| unmatched("double"))? {
                        '"' => break,
                        '$' => out.push_str(&self.variable()?),
                        '\\' => {
                            let escaped = |next: &char| matches!(next, '"' | '$' | '\\');
                            out.push(self.chars.next_if(escaped).unwrap_or('\\'));
                        }
                        c => out.push(c),
                    }
                },
                '$' => out.push_str(&self.variable()?),
                '\\' => out.extend(self.chars.next()),
                c => out.push(c),
            }
        }
        match end {
            Some(_) => Err("syntax error: missing '}'".to_owned()),
            None => Ok(out),
        }
    }

    /// What stands for the variable after a `$`: `NAME`, `{NAME}`, `{NAME:-default}`,
    /// `{NAME:+alternative}` or `{NAME:?message}`. Without the colon, an empty variable counts as
    /// set.
    fn variable(&mut self) -> Result<String, String> {
        let braces = self.chars.next_if_eq(&'{').is_some();
        let mut name = String::new();
        while let Some(c) = self.chars.next_if(|c| c.is_alphanumeric() || *c == '_') {
            name.push(c);
        }
        let env = self.env;
        let value = env.iter().find_map(|entry| entry.strip_prefix(&name)?.strip_prefix('='));
        if !braces {
            let value = if name.is_empty() { "$" } else { value.unwrap_or_default() };
            return Ok(value.to_owned());
        }
        if name.is_empty() {
            return Err("syntax error: bad substitution".to_owned());
        }
        let colon = self.chars.next_if_eq(&':').is_some();
        let value = value.filter(|value| !colon || !value.is_empty());
        let modifier = self.chars.next().ok_or("syntax error: missing '}'")?;
        if modifier == '}' && !colon {
            return Ok(value.unwrap_or_default().to_owned());
        }
        if !matches!(modifier, '-' | '+' | '?') {
            return Err(format!("unsupported modifier ({modifier}) in substitution"));
        }
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(format!("variables nested deeper than {MAX_DEPTH}"));
        }
        let word = self.until(Some('}'))?;
        self.depth -= 1;
        match (modifier, value) {
            ('+', Some(_)) | ('-', None) => Ok(word),
            ('+', None) => Ok(String::new()),
            (_, Some(value)) => Ok(value.to_owned()),
            (_, None) if word.is_empty() => Err(format!("{name}: is not allowed to be unset")),
            (_, None) => Err(format!("{name}: {word}")),
        }
    }
}

fn unmatched(quote: &str) -> String {
    format!("unexpected end of statement while looking for matching {quote}-quote")
}

/// Ports of `EXPOSE`: `80`, `80/udp` or `8000-8010`, as `80/tcp` each.
fn exposed(text: &str) -> Result<Vec<String>, String> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = protocol.to_lowercase();
    if !matches!(protocol.as_str(), "tcp" | "udp" | "sctp") {
        return Err(format!("invalid proto: {protocol}"));
    }
    let wrong = || format!("invalid containerPort: {ports}");
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let number = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
    let range = number(first).zip(number(last)).filter(|(first, last)| first <= last);
    let (first, last) = range.ok_or_else(wrong)?;
    Ok((first..=last).map(|port| format!("{port}/{protocol}")).collect())
}

/// Checks an instruction for `ONBUILD`.
fn trigger(rest: &str) -> Result<(), String> {
    match split_word(rest).0.to_uppercase().as_str() {
        "ONBUILD" => Err("Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed".to_owned()),
        name @ ("MAINTAINER" | "FROM") => {
            Err(format!("{name} isn't allowed as an ONBUILD trigger"))
        }
        _ => Ok(()),
    }
}

/// `NONE`, or `[--interval=…] [--timeout=…] … CMD command`.
fn health(mut rest: &str) -> Result<HealthConfig, String> {
    let mut config = HealthConfig::default();
    while let Some(flag) = rest.strip_prefix("--") {
        let (flag, after) = split_word(flag);
        let (name, value) = flag.split_once('=').unwrap_or((flag, ""));
        let interval = || match durations::parse(value)? {
            0 => Ok(None),
            nanos if nanos < MIN_INTERVAL => {
                Err(format!("Interval {name:?} cannot be less than 1ms"))
            }
            nanos => Ok(Some(nanos)),
        };
        match name {
            "interval" => config.interval = interval()?,
            "timeout" => config.timeout = interval()?,
            "start-period" => config.start_period = interval()?,
            "start-interval" => config.start_interval = interval()?,
            "retries" => {
                let retries = value.parse::<u32>();
                let retries = retries.map_err(|e| format!("invalid --retries {value:?}: {e}"))?;
                config.retries = Some(retries.into());
            }
            _ => return Err(format!("unknown flag: --{name}")),
        }
        rest = after;
    }
    let (kind, text) = split_word(rest);
    config.test = Some(match (kind.to_uppercase().as_str(), text) {
        ("NONE", "") => vec!["NONE".to_owned()],
        ("NONE", _) => return Err("HEALTHCHECK NONE takes no arguments".to_owned()),
        ("CMD", "") => return Err("Missing command after HEALTHCHECK CMD".to_owned()),
        ("CMD", text) => match list(text)? {
            Some(list) => ["CMD".to_owned()].into_iter().chain(list).collect(),
            None => vec!["CMD-SHELL".to_owned(), text.to_owned()],
        },
        (kind, _) => return Err(format!("Unknown type {kind:?} in HEALTHCHECK (try CMD)")),
    });
    Ok(config)
}

/// A path that may be relative to the current working directory, without `.` and `..`.
fn below(current: &str, path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    let whole = Path::new("/").join(current).join(path);
    let whole = whole.to_string_lossy();
    for part in whole.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn changed(changes: &[&str]) -> Result<Value, String> {
        let mut config = ContainerConfig {
            env: Some(vec!["PATH=/bin".to_owned(), "A=1".to_owned()]),
            cmd: Some(vec!["old".to_owned()]),
            working_dir: Some("/srv".to_owned()),
            ..ContainerConfig::default()
        };
        apply(&mut config, changes.iter().copied())?;
        Ok(serde_json::to_value(config).unwrap())
    }

    #[test]
    fn every_instruction_changes_its_field() {
        for (change, field, expected) in [
            (r#"CMD ["a", "b c"]"#, "Cmd", json!(["a", "b c"])),
            ("cmd a 'b'  c", "Cmd", json!(["/bin/sh", "-c", "a 'b'  c"])),
            (r#"ENTRYPOINT ["x"]"#, "Cmd", Value::Null),
            (
                "ENV A=2 B=\"x y\" C='$A' D=$A",
                "Env",
                json!(["PATH=/bin", "A=2", "B=x y", "C=$A", "D=1"]),
            ),
            ("ENV PATH $PATH:/sbin more", "Env", json!(["PATH=/bin:/sbin more", "A=1"])),
            (
                "EXPOSE 80 53/UDP 8000-8001",
                "ExposedPorts",
                json!({ "80/tcp": {}, "53/udp": {}, "8000/tcp": {}, "8001/tcp": {} }),
            ),
            (r#"LABEL a=1 "b c"=d\ e"#, "Labels", json!({ "a": "1", "b c": "d e" })),
            ("ONBUILD RUN make", "OnBuild", json!(["RUN make"])),
            ("USER $A:2", "User", json!("1:2")),
            (r#"VOLUME ["/a b"]"#, "Volumes", json!({ "/a b": {} })),
            ("VOLUME /a /b", "Volumes", json!({ "/a": {}, "/b": {} })),
            ("WORKDIR ../x/./y", "WorkingDir", json!("/x/y")),
            ("STOPSIGNAL SIGUSR1", "StopSignal", json!("SIGUSR1")),
            ("HEALTHCHECK NONE", "Healthcheck", json!({ "Test": ["NONE"] })),
            (
                "HEALTHCHECK --interval=5s --retries=2 CMD curl x",
                "Healthcheck",
                json!({ "Test": ["CMD-SHELL", "curl x"], "Interval": 5_000_000_000_i64, "Retries": 2 }),
            ),
        ] {
            assert_eq!(changed(&[change]).unwrap()[field], expected, "{change}");
        }
    }

    #[test]
    fn instructions_may_have_several_lines_and_comments() {
        let text = "# why\nENV B=1 \\\n  # inside\n  C=2\n\nCMD [\"c\"]\n";
        let config = changed(&[text, "ENTRYPOINT [\"e\"]"]).unwrap();
        assert_eq!(config["Env"], json!(["PATH=/bin", "A=1", "B=1", "C=2"]));
        assert_eq!((&config["Cmd"], &config["Entrypoint"]), (&json!(["c"]), &json!(["e"])));
    }

    #[test]
    fn variables_have_defaults() {
        for (text, expected) in [
            ("${A}", "1"),
            ("${B:-x$A}", "x1"),
            ("${A:+y}", "y"),
            ("${B+y}", ""),
            ("\"$A\\$A\"", "1$A"),
            ("\\$A", "$A"),
            ("a$", "a$"),
        ] {
            assert_eq!(changed(&[&format!("USER {text}")]).unwrap()["User"], expected, "{text}");
        }
        let nested = "${B:-".repeat(100);
        for (text, words) in [
            ("${B:?not there}", "B: not there"),
            ("${A", "missing '}'"),
            ("${A%x}", "unsupported modifier"),
            ("'a", "single-quote"),
            (nested.as_str(), "nested deeper"),
        ] {
            assert!(changed(&[&format!("USER {text}")]).unwrap_err().contains(words), "{text}");
        }
    }

    #[test]
    fn wrong_instructions_are_refused_in_docker_s_words() {
        for (change, words) in [
            ("RUN make", "RUN is not a valid change command"),
            ("ENV", "ENV requires at least one argument"),
            ("ENV A", "ENV must have two arguments"),
            ("LABEL a=1 b", "can't find = in \"b\""),
            ("CMD [1]", "arrays must be comprised of strings only"),
            ("EXPOSE 0", "invalid containerPort: 0"),
            ("EXPOSE 1/icmp", "invalid proto: icmp"),
            ("STOPSIGNAL NONE", "invalid signal: NONE"),
            ("ONBUILD from x", "FROM isn't allowed as an ONBUILD trigger"),
            ("HEALTHCHECK --interval=1us CMD x", "cannot be less than 1ms"),
            ("HEALTHCHECK RUN x", "Unknown type \"RUN\""),
        ] {
            assert!(changed(&[change]).unwrap_err().contains(words), "{change}");
        }
    }
}
