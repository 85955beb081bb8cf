//! The messages of long requests: pulls, pushes, imports. On a terminal each layer has a line with
//! a bar, which is updated. Other outputs get completed steps only.
use crate::{
    demux::Origin,
    error::{CliError, CliResult},
    lines::Lines,
    output::{err, out, put, visible},
    terminal,
    text::{at, size},
};
use hyper::{Response, body::Incoming};
use serde_json::Value;
use shoal_common::transfers::{Amount, Meter};
use std::{
    collections::BTreeMap,
    fmt::Arguments,
    io::{self, IsTerminal, Write},
    time::Instant,
};

/// Width of a progress bar.
const BAR: usize = 30;

/// Where messages are shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shown {
    Output,
    Errors,
    Nowhere,
}

/// Shows the messages of a response to its end. The last one may be an error.
pub(crate) async fn show(answer: Response<Incoming>, shown: Shown) -> CliResult<()> {
    show_with_result(answer, shown).await.map(drop)
}

/// The same, and returns the last message for programs (`aux`), or null.
pub(crate) async fn show_with_result(answer: Response<Incoming>, shown: Shown) -> CliResult<Value> {
    let (mut lines, mut screen, mut result) = (Lines::new(answer), Screen::new(shown), Value::Null);
    while let Some(message) = lines.next_value().await? {
        screen.show(&message)?;
        result = message.get("aux").cloned().unwrap_or(result);
    }
    Ok(result)
}

struct Screen {
    /// The standard stream; `None` for nowhere.
    to: Option<Origin>,
    terminal: bool,
    /// Width of the terminal, which would break a longer line into two.
    columns: usize,
    /// Layers in the order of their lines, from the top.
    layers: Vec<String>,
    /// By layer.
    meters: BTreeMap<String, Meter>,
}

impl Screen {
    fn new(shown: Shown) -> Screen {
        let to = match shown {
            Shown::Output => Some(Origin::Out),
            Shown::Errors => Some(Origin::Err),
            Shown::Nowhere => None,
        };
        let terminal = match shown {
            Shown::Errors => io::stderr().is_terminal(),
            _ => io::stdout().is_terminal(),
        };
        let columns = terminal::size().map(|[_, columns]| usize::from(columns));
        let columns = columns.filter(|columns| *columns > 0).unwrap_or(usize::MAX);
        Screen { to, terminal, columns, layers: Vec::new(), meters: BTreeMap::new() }
    }

    fn show(&mut self, message: &Value) -> CliResult<()> {
        if let Some(text) = message["errorDetail"]["message"].as_str() {
            return Err(CliError::usage(text));
        }
        // Messages with `aux` are for programs.
        if let (Some(to), None) = (self.to, message.get("aux")) {
            self.print(message, to)?;
            // The line may have no end yet. A failure will be reported by the next output.
            let _ = io::stdout().flush();
        }
        Ok(())
    }

    fn print(&mut self, message: &Value, to: Origin) -> CliResult<()> {
        let write = |text: Arguments<'_>| match to {
            Origin::Err => err(text),
            _ => out(text),
        };
        let (id, status, text) =
            (at(message, "/id"), at(message, "/status"), at(message, "/stream"));
        if !text.is_empty() {
            write(format_args!("{text}"));
            return Ok(());
        }
        let detail = &message["progressDetail"];
        let text = match (detail["current"].as_i64(), detail["total"].as_i64()) {
            (Some(done), Some(all)) if self.terminal => {
                let pace = self.pace(id, done, all);
                format!(
                    "{id}: {status:<13} {} {:>8} / {}{pace}",
                    bar(done, all),
                    size(done),
                    size(all)
                )
            }
            (Some(_), _) => return Ok(()),
            _ if id.is_empty() => status.to_owned(),
            _ => format!("{id}: {status}"),
        };
        if !self.terminal || detail.is_null() {
            // A line below the layers ends their block.
            self.layers.clear();
            write(format_args!("{text}\n"));
            return Ok(());
        }
        let line = self.layers.iter().position(|layer| layer == id).unwrap_or_else(|| {
            self.layers.push(id.to_owned());
            write(format_args!("\n"));
            self.layers.len() - 1
        });
        let up = self.layers.len() - line;
        let text: String = visible(&text).chars().take(self.columns).collect();
        put(to, format!("\x1b[{up}A\r\x1b[2K{text}\x1b[{up}B\r").as_bytes())
    }

    /// The end of a layer's line: its rate and remaining time, once they are known.
    fn pace(&mut self, layer: &str, done: i64, all: i64) -> String {
        let now = Instant::now();
        let amount =
            Amount { done: done.max(0).cast_unsigned(), total: all.max(0).cast_unsigned() };
        let meter = self.meters.entry(layer.to_owned()).or_default();
        meter.record(amount, now);
        match meter.read(now).pace() {
            Some(pace) => format!(", {pace}"),
            None => String::new(),
        }
    }
}

fn bar(done: i64, all: i64) -> String {
    // Docker's daemon sends -1 for a size that it does not know.
    let part = done.clamp(0, all.max(0)) as f64 / all.max(1) as f64;
    let full = (part * BAR as f64) as usize;
    format!("{}{}", "█".repeat(full), "░".repeat(BAR - full))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_bar_is_as_long_as_the_part_that_is_done() {
        assert_eq!(bar(0, 10).chars().filter(|c| *c == '█').count(), 0);
        assert_eq!(bar(5, 10).chars().filter(|c| *c == '█').count(), BAR / 2);
        assert_eq!(bar(11, 10).chars().filter(|c| *c == '█').count(), BAR);
        assert_eq!(bar(0, 0).chars().count(), BAR);
        assert_eq!(bar(5, -1).chars().count(), BAR);
    }

    #[test]
    fn an_error_ends_the_messages() {
        let mut screen = Screen::new(Shown::Nowhere);
        assert!(screen.show(&json!({ "status": "Pulling" })).is_ok());
        let error = screen.show(&json!({ "errorDetail": { "message": "no such image" } }));
        assert_eq!(error.unwrap_err().to_string(), "no such image");
    }
}
