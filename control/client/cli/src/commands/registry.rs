//! `pull`, `push`, `search`, `login`, `logout`.
use super::{
    filters,
    messages::{self, Shown},
};
use crate::{
    args::{Login, Logout, Pull, Push, Search},
    client::Client,
    credentials::{Credentials, DOCKER_HUB, server_name},
    error::{CliError, CliResult},
    reference::ImageName,
    table::Table,
    terminal::{RawMode, standard_input},
    text::{at, ellipsis, escape, number, platform},
};
use bytes::Bytes;
use serde_json::{Value, json};
use std::io::{IsTerminal, stdin};
use tokio::{signal::ctrl_c, sync::mpsc::Receiver};

/// Width of the description column of `search`.
const DESCRIPTION_WIDTH: usize = 45;
/// A shell's exit code for a program that SIGINT (2) ended.
pub(super) const INTERRUPTED: u8 = 128 + 2;

/// Docker's checks of a name, for `pull` and `push`.
fn named(text: &str, all_tags: bool, quiet: bool) -> CliResult<ImageName> {
    let name = ImageName::parse(text);
    match (all_tags, name.is_repository()) {
        (true, false) => Err(CliError::usage("tag can't be used with --all-tags/-a")),
        (true, true) => Ok(name),
        (false, repository) => {
            if repository && !quiet {
                println!("Using default tag: latest");
            }
            Ok(name.or_latest())
        }
    }
}

pub(crate) async fn pull(client: &Client, pull: Pull) -> CliResult<()> {
    let name = named(&pull.image, pull.all_tags, pull.quiet)?;
    let shown = if pull.quiet { Shown::Nowhere } else { Shown::Output };
    pull_image(client, &name, pull.platform.as_deref(), shown).await?;
    println!("{name}");
    Ok(())
}

/// Pulls an image, or all tags of a repository.
pub(crate) async fn pull_image(
    client: &Client,
    name: &ImageName,
    platform: Option<&str>,
    shown: Shown,
) -> CliResult<()> {
    let mut path = format!("/images/create?fromImage={}", escape(&name.repository));
    let platform = platform.filter(|platform| !platform.is_empty());
    for (key, value) in [("tag", name.version()), ("platform", platform)] {
        if let Some(value) = value {
            path.push_str(&format!("&{key}={}", escape(value)));
        }
    }
    let auth = Credentials::new(client.settings()).header_for(&name.repository)?;
    messages::show(client.post_as(&path, auth.as_deref()).await?, shown).await
}

pub(crate) async fn push(client: &Client, push: Push) -> CliResult<()> {
    let name = named(&push.image, push.all_tags, push.quiet)?;
    let mut query = Vec::new();
    query.extend(name.version().map(|tag| format!("tag={}", escape(tag))));
    if let Some(text) = &push.platform {
        let platform = platform(text).map_err(CliError::usage)?;
        query.push(format!("platform={platform}"));
    }
    let auth = Credentials::new(client.settings()).header_for(&name.repository)?;
    // A push needs the header, also without credentials: this is `{}`.
    let auth = auth.as_deref().unwrap_or("e30=");
    let path = format!("/images/{}/push?{}", name.repository, query.join("&"));
    let shown = if push.quiet { Shown::Nowhere } else { Shown::Output };
    messages::show(client.post_as(&path, Some(auth)).await?, shown).await?;
    if push.quiet {
        println!("{name}");
    }
    Ok(())
}

pub(crate) async fn search(client: &Client, search: Search) -> CliResult<()> {
    let limit = search.limit.map(|limit| format!("&limit={limit}")).unwrap_or_default();
    let filters = filters(&search.filter)?;
    let path = format!("/images/search?term={}{limit}&{filters}", escape(&search.term));
    let auth = Credentials::new(client.settings()).header_for(&search.term)?;
    let found: Vec<Value> = client.get_with(&path, auth.as_deref()).await?;
    let columns = [
        ("NAME", "Name"),
        ("DESCRIPTION", "Description"),
        ("STARS", "StarCount"),
        ("OFFICIAL", "IsOfficial"),
    ];
    let mut table = Table::of(&columns, &[]);
    // Docker has other words for programs.
    let json = search.format.as_deref().is_some_and(|f| ["json", "{{json .}}"].contains(&f));
    let [official, other] = if json { ["true", "false"] } else { ["[OK]", ""] };
    for one in &found {
        let description = at(one, "/description").replace(['\n', '\r'], " ");
        table.row(vec![
            at(one, "/name").to_owned(),
            match search.no_trunc {
                true => description,
                false => ellipsis(&description, DESCRIPTION_WIDTH),
            },
            number(one, "/star_count").to_string(),
            if one["is_official"] == true { official } else { other }.to_owned(),
        ]);
    }
    table.print_as(search.format.as_deref())
}

pub(crate) async fn login(client: &Client, login: Login) -> CliResult<()> {
    tokio::select! {
        biased;
        // The terminal shows again what is typed, since the login is dropped.
        _ = ctrl_c() => Err(CliError::Silent(INTERRUPTED)),
        done = log_in(client, login) => done,
    }
}

async fn log_in(client: &Client, login: Login) -> CliResult<()> {
    let server = server_name(login.server.as_deref());
    let interactive = stdin().is_terminal();
    let mut input = Input::default();
    let username = match login.username {
        Some(username) => username,
        None if interactive => input.line("Username: ").await,
        None => {
            return Err(CliError::usage("the user name is missing: specify it with --username"));
        }
    };
    let password = match login.password {
        Some(password) => {
            eprintln!("WARNING! Using --password via the CLI is insecure. Use --password-stdin.");
            password
        }
        None if login.password_stdin => input.rest().await,
        None if interactive => {
            let hidden = RawMode::without_echo()?;
            let password = input.line("Password: ").await;
            drop(hidden);
            eprintln!();
            password
        }
        None => {
            return Err(CliError::usage(
                "Cannot perform an interactive login from a non TTY device",
            ));
        }
    };
    if username.is_empty() || password.is_empty() {
        return Err(CliError::usage("username and password are both required"));
    }
    let body = json!({ "username": username, "password": password, "serveraddress": server });
    let answer: Value = client.post_json("/auth", &body).await?;
    Credentials::new(client.settings()).store(&server, &username, &password)?;
    println!("{}", at(&answer, "/Status"));
    Ok(())
}

pub(crate) fn logout(client: &Client, logout: &Logout) -> CliResult<()> {
    let server = server_name(logout.server.as_deref());
    let shown = if server == DOCKER_HUB { "docker.io" } else { &server };
    match Credentials::new(client.settings()).erase(&server)? {
        true => println!("Removing login credentials for {shown}"),
        false => println!("Not logged in to {shown}"),
    }
    Ok(())
}

/// Standard input. It is read only if something is asked for.
#[derive(Default)]
struct Input(Option<Receiver<Bytes>>);

impl Input {
    async fn next(&mut self) -> Option<Bytes> {
        self.0.get_or_insert_with(standard_input).recv().await
    }

    /// Asks on the terminal, which passes on one line at a time.
    async fn line(&mut self, question: &str) -> String {
        eprint!("{question}");
        text(&self.next().await.unwrap_or_default())
    }

    /// All that is left.
    async fn rest(&mut self) -> String {
        let mut all = Vec::new();
        while let Some(bytes) = self.next().await {
            all.extend_from_slice(&bytes);
        }
        text(&all)
    }
}

/// Without the end of the line.
fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end_matches(['\r', '\n']).to_owned()
}
