//! `top`: the services of the cluster or of a node, and the requests between them, on the whole terminal.
//! [`view`] makes the lines and is pure. This file has the terminal, the keys and the clock.
mod columns;
mod pairs;
mod rates;
mod sources;
mod view;

use super::requests;
use crate::{
    args::Top,
    client::Client,
    error::{CliError, CliResult},
    terminal::{CLEAR_BELOW, CLEAR_LINE, HOME, RawMode, standard_input},
};
use futures_util::{Stream, StreamExt as _, stream::unfold};
use rates::Rates;
use rustix::termios::tcgetwinsize;
use shoal_model::api::Balancers;
use shoal_routes::RequestOverview;
use std::{
    io::{IsTerminal, Write},
    pin::pin,
    time::Duration,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep, sleep_until},
};
use view::{Requests, View};

pub(crate) use view::Order;

/// Switches to the terminal's alternate screen without a cursor, and back (ECMA-48; xterm's private
/// modes).
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
/// Columns and lines, if the terminal does not report its size.
const DEFAULT_SIZE: (usize, usize) = (80, 24);
/// A slow answer is work for every node, so the next question waits so many times as long, up to a bound.
const STRETCH: u32 = 3;
const MAX_STRETCHED: Duration = Duration::from_secs(10);

pub(crate) async fn run(client: &Client, top: Top) -> CliResult<()> {
    if !(0.1..=3600.0).contains(&top.delay) {
        return Err(CliError::usage(format!(
            "invalid delay {}: specify seconds between 0.1 and 3600",
            top.delay
        )));
    }
    let delay = Duration::from_secs_f64(top.delay);
    let mut view = View { order: top.sort, tasks: !top.services };
    let is_once = top.once || !std::io::stdout().is_terminal();
    let shown = match &top.requests {
        Some(service) => {
            let overview = requests::overview(client, service.as_deref()).await?;
            if is_once {
                return print(&view.all_requests(&overview).join("\n"), "\n");
            }
            (Balancers::default(), Ok(overview))
        }
        None => {
            let before = sources::states(client, top.local).await?;
            if is_once {
                sleep(delay).await;
                let (now, requests) =
                    tokio::join!(sources::states(client, top.local), requests_for(client, &top));
                let rates = Rates::of_all(&before, &now?);
                return print(&view.all(&rates, &requests.unwrap_or_default()).join("\n"), "\n");
            }
            (before, Ok(RequestOverview::default()))
        }
    };
    let _screen = Screen::enter()?;
    live(client, &top, &mut view, shown).await
}

async fn requests_for(client: &Client, top: &Top) -> Requests {
    match top.local {
        true => Ok(RequestOverview::default()),
        false => sources::requests(client, top.requests.as_ref().and_then(Option::as_deref)).await,
    }
}

/// Answers to a question that is asked again and again. While one is awaited, keys work and others come.
fn repeated<F: Future>(delay: f64, ask: impl Fn() -> F) -> impl Stream<Item = F::Output> {
    let delay = Duration::from_secs_f64(delay);
    unfold((Instant::now() + delay, ask), move |(due, ask)| async move {
        sleep_until(due).await;
        let began = Instant::now();
        let answer = ask().await;
        Some((answer, (began + period(delay, began.elapsed()), ask)))
    })
}

/// The time from one question to the next, if the answer took so long.
fn period(delay: Duration, took: Duration) -> Duration {
    delay.max(MAX_STRETCHED.min(took * STRETCH))
}

async fn live(
    client: &Client,
    top: &Top,
    view: &mut View,
    (mut before, mut requests): (Balancers, Requests),
) -> CliResult<()> {
    let failed = |e| CliError::io("cannot listen to signals", e);
    let mut resized = signal(SignalKind::window_change()).map_err(failed)?;
    let mut terminated = signal(SignalKind::terminate()).map_err(failed)?;
    let mut keys = standard_input();
    let mut states = pin!(repeated(top.delay, || sources::states(client, top.local)));
    let mut overviews = pin!(repeated(top.delay, || requests_for(client, top)));
    let (mut rates, none) = (Rates::of_all(&before, &before), RequestOverview::default());
    loop {
        draw(&match top.requests {
            Some(_) => view.screen_of_requests(&requests, size()),
            // Workers do not know the requests, and connections are shown without a leader, too.
            None => view.screen(&rates, requests.as_ref().unwrap_or(&none), size()),
        })?;
        tokio::select! {
            Some(now) = states.next(), if top.requests.is_none() => {
                let now = now?;
                rates = Rates::of_all(&before, &now);
                before = now;
            }
            Some(now) = overviews.next() => requests = now,
            _ = resized.recv() => {}
            _ = terminated.recv() => return Ok(()),
            pressed = keys.recv() => {
                let Some(pressed) = pressed else { return Ok(()) };
                for key in pressed {
                    match key {
                        // In raw mode Ctrl-C is a normal key.
                        b'q' | 3 => return Ok(()),
                        b's' => view.tasks = !view.tasks,
                        key => view.order = Order::of_key(key).unwrap_or(view.order),
                    }
                }
            }
        }
    }
}

fn size() -> (usize, usize) {
    match tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col.into(), size.ws_row.into()),
        _ => DEFAULT_SIZE,
    }
}

fn draw(lines: &[String]) -> CliResult<()> {
    // In raw mode a line feed does not return to the start of the line.
    let lines: Vec<String> = lines.iter().map(|line| format!("{line}{CLEAR_LINE}")).collect();
    print(HOME, &format!("{}{CLEAR_BELOW}", lines.join("\r\n")))
}

fn print(text: &str, end: &str) -> CliResult<()> {
    let mut out = std::io::stdout().lock();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.write_all(end.as_bytes()));
    written.and_then(|()| out.flush()).map_err(|e| CliError::io("cannot write", e))
}

/// The terminal's alternate screen. The normal one is restored when dropped.
struct Screen(Option<RawMode>);

impl Screen {
    fn enter() -> CliResult<Screen> {
        let raw = std::io::stdin().is_terminal().then(RawMode::enter).transpose()?;
        print(ENTER, "")?;
        Ok(Screen(raw))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Fails if the terminal was closed, which does not matter.
        let _ = print(LEAVE, "");
        drop(self.0.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_answers_slowly_is_asked_less_often() {
        let after = |ms| period(Duration::from_secs(1), Duration::from_millis(ms)).as_millis();
        assert_eq!([20, 900, 8_000].map(after), [1_000, 2_700, 10_000]);
    }
}
