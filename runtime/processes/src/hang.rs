//! Tells a process that hangs from one that is busy, or waiting for a CPU or a disk. Replacing the
//! second kind interrupts its traffic, and its successor is just as slow.
//!
//! Nothing is read while a process responds. Once a response is late, the threads' states decide:
//!
//! | The process | It hangs after |
//! |---|---|
//! | is stopped, or all its threads sleep although it has a request | 0.7 s |
//! | uses more than half of a core, or may wait for something else | the caller's [`Patience`] |
//! | waits for a CPU or a disk | ten times as long |
use procfs::{process::Process, ticks_per_second};
use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Wake, Waker},
    thread,
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// A starved process gets this many times as long.
const STARVED_FACTOR: u32 = 10;
/// Time between two looks at a process whose response is late.
const LOOK_INTERVAL: Duration = Duration::from_millis(175);
/// Consecutive looks that must find a process doing nothing. With one ping a second, that leaves
/// 0.3 s to start a successor within 2 s.
const IDLE_LOOKS: u32 = 4;

/// How long a response may take.
#[derive(Clone, Copy, Debug)]
pub enum Patience {
    /// The process has no reason to sleep before it responds. It may compute for this time.
    Working(Duration),
    /// The process may also sleep for this time, because it waits for a timer or another process.
    Waiting(Duration),
}

/// How a process hangs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Hang {
    /// By a signal or a debugger.
    #[error("it was stopped")]
    Stopped,
    /// For any other reason, such as a deadlock or an endless loop.
    #[error("it did not respond")]
    Unresponsive,
}

/// Waits for a response of the process `pid`, unless the process hangs. Looks are counted instead of
/// time, so that a pause of the whole machine is only one of them.
pub async fn unless_hung<T>(
    pid: u32,
    patience: Patience,
    response: impl Future<Output = T>,
) -> Result<T, Hang> {
    let read = || {
        let activity = Activity::read(pid);
        tracing::trace!(pid, ?activity, "a process has not responded yet");
        activity
    };
    let result = wait_and_look(patience, response, read).await;
    result.inspect_err(|hang| tracing::debug!(pid, ?hang, ?patience, "a process hangs"))
}

/// Blocks while the process `pid` is stopped, but at most until that counts as a hang.
pub fn stays_stopped(pid: u32) -> bool {
    (0..IDLE_LOOKS).all(|_| {
        thread::sleep(LOOK_INTERVAL);
        Activity::read(pid).is_some_and(|activity| activity.state == State::Stopped)
    })
}

async fn wait_and_look<T>(
    patience: Patience,
    response: impl Future<Output = T>,
    mut read: impl FnMut() -> Option<Activity>,
) -> Result<T, Hang> {
    let has_moved = Arc::new(AtomicBool::new(false));
    let mut response = pin!(response);
    let mut response = poll_fn(|context| {
        let noting = NotingWaker { was_woken: has_moved.clone(), task: context.waker().clone() };
        response.as_mut().poll(&mut Context::from_waker(&Arc::new(noting).into()))
    });
    let mut looks = Looks::new(patience);
    loop {
        if let Ok(response) = timeout(LOOK_INTERVAL, &mut response).await {
            return Ok(response);
        }
        if let Some(hang) = looks.handle_look(read(), has_moved.swap(false, Relaxed)) {
            return Err(hang);
        }
    }
}

/// Notes that an exchange has moved on. A long message passes the socket in many pieces, and the
/// process sleeps between them if it is the caller that lacks CPU time.
struct NotingWaker {
    was_woken: Arc<AtomicBool>,
    task: Waker,
}

impl Wake for NotingWaker {
    fn wake(self: Arc<Self>) {
        self.was_woken.store(true, Relaxed);
        self.task.wake_by_ref();
    }
}

/// The looks at a process during one request.
struct Looks {
    may_sleep: bool,
    /// Consecutive looks at which the process did nothing.
    idle: u32,
    detector: HangDetector,
}

impl Looks {
    fn new(patience: Patience) -> Looks {
        let (Patience::Working(limit) | Patience::Waiting(limit)) = patience;
        Looks {
            may_sleep: matches!(patience, Patience::Waiting(_)),
            idle: 0,
            detector: HangDetector::new(limit.div_duration_f64(LOOK_INTERVAL).ceil() as u32),
        }
    }

    /// `has_moved`: whether a part of the request or the response has passed since the last look.
    fn handle_look(&mut self, activity: Option<Activity>, has_moved: bool) -> Option<Hang> {
        let suspicion = match activity.map(|activity| activity.state) {
            _ if has_moved => None,
            Some(State::Stopped) => Some(Hang::Stopped),
            Some(State::Asleep) if !self.may_sleep => Some(Hang::Unresponsive),
            // An unreadable state proves nothing: this process may be out of descriptors.
            Some(State::Asleep | State::WantsToRun) | None => None,
        };
        self.idle = if suspicion.is_some() { self.idle + 1 } else { 0 };
        if self.idle >= IDLE_LOOKS {
            return suspicion;
        }
        self.detector.count(activity).then_some(Hang::Unresponsive)
    }
}

/// Counts a process's consecutive timeouts.
#[derive(Debug)]
pub struct HangDetector {
    /// Timeouts that a starved process has left.
    remaining: u32,
    previous: Option<Activity>,
}

impl HangDetector {
    /// A process hangs after so many timeouts, unless it is starved.
    pub fn new(timeouts: u32) -> HangDetector {
        HangDetector { remaining: timeouts * STARVED_FACTOR, previous: None }
    }

    /// Counts a timeout, and returns whether the process hangs.
    pub fn handle_timeout(&mut self, pid: u32) -> bool {
        let activity = Activity::read(pid);
        tracing::debug!(pid, ?activity, "a process has not responded yet");
        self.count(activity)
    }

    fn count(&mut self, activity: Option<Activity>) -> bool {
        let is_starved = activity.is_some_and(|activity| activity.is_starved(self.previous));
        self.previous = activity;
        self.remaining = self.remaining.saturating_sub(if is_starved { 1 } else { STARVED_FACTOR });
        self.remaining == 0
    }
}

/// What a thread does. A process has the greatest state of its threads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum State {
    Asleep,
    Stopped,
    /// It runs, or waits for a CPU or a disk.
    WantsToRun,
}

impl State {
    fn of_letter(letter: char) -> State {
        match letter {
            'R' | 'D' => State::WantsToRun,
            'T' | 't' => State::Stopped,
            _ => State::Asleep,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Activity {
    state: State,
    cpu_time: Duration,
    read_at: Instant,
}

impl Activity {
    /// `None` if the process is gone, or its files cannot be opened.
    fn read(pid: u32) -> Option<Activity> {
        let process = Process::new(pid.try_into().ok()?).ok()?;
        let threads = process.tasks().ok()?.filter_map(|thread| thread.ok()?.stat().ok());
        let state = threads.map(|stat| State::of_letter(stat.state)).max()?;
        let stat = process.stat().ok()?;
        let millis = (stat.utime + stat.stime) * 1_000 / ticks_per_second();
        Some(Activity { state, cpu_time: Duration::from_millis(millis), read_at: Instant::now() })
    }

    /// An endless loop also wants to run, but it gets more than half of a core.
    fn is_starved(self, previous: Option<Activity>) -> bool {
        let has_run = previous.is_some_and(|previous| {
            self.cpu_time.saturating_sub(previous.cpu_time) > (self.read_at - previous.read_at) / 2
        });
        self.state == State::WantsToRun && !has_run
    }
}

#[cfg(test)]
mod tests;
