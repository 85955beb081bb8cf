//! Starts probes at a steady rate and logs their results. Each probe has a thread, so that one
//! which waits does not delay the next. The probes' timeouts limit the number of threads.

use anyhow::Context as _;
use shoal_tests::probes::{Answer, Files, Kind, Record, Stream, TICK, now};
use std::{
    fs::{File, OpenOptions},
    io::Write as _,
    thread,
    time::Duration,
};

/// A stream, and the function that makes one of its probes.
pub(crate) struct Probe {
    stream: Stream,
    attempt: Box<dyn Fn() -> anyhow::Result<()> + Sync>,
}

impl Probe {
    pub(crate) fn new(
        stream: Stream,
        attempt: impl Fn() -> anyhow::Result<()> + Sync + 'static,
    ) -> Self {
        Self { stream, attempt: Box::new(attempt) }
    }
}

pub(crate) struct Prober {
    pub(crate) files: Files,
    pub(crate) node: u8,
    log: File,
}

impl Prober {
    pub(crate) fn open(files: Files, node: u8) -> anyhow::Result<Self> {
        let path = files.log(node);
        let log = OpenOptions::new().create(true).append(true).open(&path);
        let log = log.with_context(|| format!("cannot open {}", path.display()))?;
        Ok(Self { files, node, log })
    }

    pub(crate) fn run(&self, probes: &[Probe]) -> ! {
        let mut sends_big = false;
        thread::scope(|scope| {
            loop {
                let round = now();
                let since_tick = Duration::from_nanos_u128(round.as_nanos() % TICK.as_nanos());
                thread::sleep(TICK - since_tick);
                if self.is_resting() {
                    continue;
                }
                sends_big = !sends_big;
                for probe in probes {
                    if sends_big || probe.stream.kind != Kind::Big {
                        scope.spawn(|| self.attempt(probe));
                    }
                }
                self.note(Stream { kind: Kind::Machine, node: self.node }, round, Answer::Right);
            }
        })
    }

    pub(crate) fn is_resting(&self) -> bool {
        self.files.rest(self.node).exists()
    }

    /// Logs a probe that has just ended.
    pub(crate) fn note(&self, stream: Stream, start: Duration, answer: Answer) {
        let record = Record { stream, start, took: now().saturating_sub(start), answer };
        let mut line = serde_json::to_vec(&record).expect("a record has no maps");
        line.push(b'\n');
        // One write keeps the lines of different threads apart.
        if let Err(error) = (&self.log).write_all(&line) {
            // A missing record could hide a failure, whereas the matrix notices a stream that ends.
            eprintln!("cannot write the log: {error}");
            std::process::exit(1);
        }
    }

    fn attempt(&self, probe: &Probe) {
        let start = now();
        let answer = match (probe.attempt)() {
            Ok(()) => Answer::Right,
            Err(error) => Answer::Failed(format!("{error:#}")),
        };
        self.note(probe.stream, start, answer);
    }
}
