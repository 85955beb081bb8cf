//! Servers that are told to listen on a name of their own service. That name usually resolves to the
//! VIP, which is no address of the task, so `bind()` fails.
use shoal_model::{Service, Task, attachments, uses_vip};

/// Parts of the names of options and variables that say where a server listens.
const SETTINGS: [&str; 4] = ["bind", "listen", "host", "addr"];
/// How many words before a name its setting may be. A scheme can come between, as in
/// `LISTENERS=tcp://web:80`.
const MAX_DISTANCE: usize = 2;

/// The service's name or alias on which the task's command or environment seems to make it listen.
/// This is a guess: it sees no configuration file, and does not know the program's options.
pub(super) fn own_name<'a>(service: &'a Service, task: &Task) -> Option<&'a str> {
    if !uses_vip(&service.spec) {
        return None;
    }
    let container = task.spec.container_spec.as_ref()?;
    let arguments = container.command.iter().chain(&container.args).flatten();
    let command = arguments.map(String::as_str).collect::<Vec<_>>().join(" ");
    let variables = container.env.iter().flatten();
    let networks = attachments(&service.spec);
    let aliases = networks.iter().flat_map(|network| network.aliases.iter().flatten());
    let mut names = aliases.map(String::as_str).chain([service.name()]);
    names.find(|name| variables.clone().chain([&command]).any(|text| listens_on(text, name)))
}

fn listens_on(text: &str, name: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"-_.".contains(letter);
    let words: Vec<&str> = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    words.iter().enumerate().any(|(index, word)| {
        let before = &words[index.saturating_sub(MAX_DISTANCE)..index];
        word.eq_ignore_ascii_case(name) && before.iter().copied().any(is_setting)
    })
}

fn is_setting(word: &str) -> bool {
    // The service's name is the right address to advertise.
    let is_advertised = word.contains("advertise");
    word == "-b" || (!is_advertised && SETTINGS.iter().any(|part| word.contains(part)))
}
