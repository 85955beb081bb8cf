//! `shoal-load` sends requests one after another, each over a new connection, until its standard
//! input is closed. Then it prints the number of answered requests and the errors of the others.

use clap::Parser;
use parking_lot::Mutex;
use shoal_tests::{Site, http_get};
use std::{
    io::Read as _,
    path::PathBuf,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

/// Maximum number of failures listed separately. Further ones are only counted.
const MAX_LISTED: usize = 50;
/// Pause after a failure, so that errors of a missing service do not fill the memory.
const PAUSE: Duration = Duration::from_millis(10);

/// Send requests to URLs in turn until standard input is closed.
#[derive(Parser)]
struct Options {
    /// Number of concurrent requests
    #[arg(long, default_value_t = 1)]
    at_once: usize,
    /// Continue until this many requests were answered, even if standard input is closed
    #[arg(long, default_value_t = 0)]
    least: u64,
    /// Milliseconds to pause after each answer
    #[arg(long, default_value_t = 0)]
    pause: u64,
    /// Ask for this name over TLS
    #[arg(long, requires = "root")]
    site: Option<String>,
    /// File with the root certificate of that site
    #[arg(long)]
    root: Option<PathBuf>,
    /// http://ADDRESS[:PORT]/PATH, or https://… for a site
    #[arg(required = true)]
    urls: Vec<String>,
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let site = options.site.as_ref().zip(options.root.as_ref());
    let site = site.map(|(name, root)| Site::new(name, root)).transpose()?;
    let (answered, lost, ended) = (AtomicU64::new(0), AtomicU64::new(0), AtomicBool::new(false));
    let errors = Mutex::new(Vec::new());
    let start = Instant::now();
    let wanted = || {
        let enough = answered.load(Ordering::Relaxed) >= options.least;
        // After so many failures the service will not recover.
        let hopeless = lost.load(Ordering::Relaxed) > MAX_LISTED as u64;
        !ended.load(Ordering::Relaxed) || !enough && !hopeless
    };
    let ask = |first: usize| {
        for url in options.urls.iter().cycle().skip(first).take_while(|_| wanted()) {
            let why = match site.as_ref().map_or_else(|| http_get(url), |site| site.get(url)) {
                Ok(response) if response.status == 200 => {
                    answered.fetch_add(1, Ordering::Relaxed);
                    thread::sleep(Duration::from_millis(options.pause));
                    continue;
                }
                Ok(response) => format!("{url}: status {}", response.status),
                Err(error) => format!("{error:#}"),
            };
            lost.fetch_add(1, Ordering::Relaxed);
            let why = format!("after {:.2} s: {why}", start.elapsed().as_secs_f64());
            let mut errors = errors.lock();
            if errors.len() < MAX_LISTED {
                errors.push(why);
            }
            drop(errors);
            thread::sleep(PAUSE);
        }
    };
    thread::scope(|scope| {
        for first in 0..options.at_once {
            scope.spawn(move || ask(first));
        }
        // Any result, also an error, ends the program.
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        ended.store(true, Ordering::Relaxed);
    });
    println!("{} {}", answered.into_inner(), lost.into_inner());
    for line in errors.into_inner() {
        println!("{line}");
    }
    Ok(())
}
