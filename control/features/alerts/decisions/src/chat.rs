//! Messages for the chat services that cannot show a webhook's `text` field as it is.
use super::{
    Message,
    formats::{cut, paragraphs},
};
use serde_json::{Value, json};

/// Discord accepts 2,000 characters. The rest is room for the code fence and the last line.
const MAX_DISCORD_BYTES: usize = 1_900;
/// Telegram accepts 4,096 characters, and Google Chat and Teams accept more.
const MAX_BYTES: usize = 4_000;
/// Each line adds JSON to a Teams card, which is limited to 28 KB. Further alerts are only counted.
const MAX_SHOWN: usize = 20;

const DISCORD_DOMAINS: [&str; 2] = ["discord.com", "discordapp.com"];
const TEAMS_DOMAINS: [&str; 5] = [
    "api.powerplatform.com",
    "flow.microsoft.com",
    "logic.azure.com",
    "logic.azure.us",
    "powerautomate.com",
];

/// A chat service with its own message format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Chat {
    /// A Discord channel's webhook.
    Discord,
    /// A Google Chat space's webhook.
    Google,
    /// A Microsoft Teams workflow.
    Teams,
    /// A Telegram bot.
    Telegram,
}

impl Chat {
    /// The service at a URL's host, which must be in lower case.
    pub fn at(host: &str) -> Option<Self> {
        let is_within = |domain: &str| {
            host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        match host {
            "api.telegram.org" => Some(Self::Telegram),
            "chat.googleapis.com" => Some(Self::Google),
            _ if DISCORD_DOMAINS.into_iter().any(is_within) => Some(Self::Discord),
            _ if TEAMS_DOMAINS.into_iter().any(is_within) => Some(Self::Teams),
            _ => None,
        }
    }

    /// What this service gets in place of the general `webhook` object.
    pub(super) fn body(self, message: &Message, mut webhook: Value) -> Value {
        let text = self.summary(message);
        match self {
            Self::Discord => {
                json!({ "content": code_block(&text), "allowed_mentions": { "parse": [] } })
            }
            Self::Google => json!({ "text": code_block(&text) }),
            // Telegram looks for mentions, commands and links in all text that is not preformatted.
            Self::Telegram => {
                let length = text.encode_utf16().count();
                let whole = json!({ "type": "pre", "offset": 0, "length": length });
                json!({ "text": text, "entities": [whole] })
            }
            // Custom workflows have the same hosts, and may read the general fields.
            Self::Teams => {
                webhook["type"] = json!("message");
                webhook["attachments"] = json!([card(&text)]);
                webhook
            }
        }
    }

    /// The alerts that fit, followed by the number of the others.
    fn summary(self, message: &Message) -> String {
        let limit = if self == Self::Discord { MAX_DISCORD_BYTES } else { MAX_BYTES };
        let all = paragraphs(message);
        let mut shown = Vec::new();
        let mut bytes = 0;
        for paragraph in all.iter().take(MAX_SHOWN) {
            let paragraph = cut(&self.escape(paragraph), limit);
            bytes += paragraph.len() + "\n\n".len();
            if bytes > limit && !shown.is_empty() {
                break;
            }
            shown.push(paragraph);
        }
        let omitted = all.len() - shown.len();
        if omitted > 0 {
            shown.push(format!("… and {omitted} more: run shoal status"));
        }
        shown.join("\n\n")
    }

    fn escape(self, text: &str) -> String {
        // A code block has no escapes, so zero-width spaces keep backticks from closing it.
        let without_fences = || text.replace("``", "`\u{200b}`\u{200b}");
        match self {
            Self::Discord => without_fences(),
            // Google Chat has no escape for the bracket that starts a mention or a link.
            Self::Google => without_fences().replace('<', "‹"),
            Self::Teams | Self::Telegram => text.to_owned(),
        }
    }
}

fn code_block(text: &str) -> String {
    format!("```\n{text}\n```")
}

/// An Adaptive Card. Unlike a `TextBlock`, a `TextRun` is not read as Markdown.
fn card(text: &str) -> Value {
    let lines = text.lines().filter(|line| !line.is_empty());
    let runs = lines.map(|line| json!({ "type": "TextRun", "text": line }));
    let blocks: Vec<_> =
        runs.map(|run| json!({ "type": "RichTextBlock", "inlines": [run] })).collect();
    json!({
        "contentType": "application/vnd.microsoft.card.adaptive",
        "content": {
            "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
            "type": "AdaptiveCard",
            "version": "1.2",
            "msteams": { "width": "Full" },
            "body": blocks,
        },
    })
}
