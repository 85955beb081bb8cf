//! What shaping and BBR cost a download where they cannot help. The peer is an earlier program
//! without them. Both download at the same time, each on its own line.

use super::{MOBILE, MODEM, cubic, home::Home};
use crate::{
    earlier_program,
    report::{Aim, Row, middle},
};
use anyhow::Context as _;
use shoal_tests::{Line, Node, usage::mib};
use std::{fs, thread, time::Duration};

/// Minimum throughput, as a multiple of the earlier program's.
const AIM: f64 = 0.85;
/// MiB by which the engine's peak memory may grow: the limit of its queues.
const MEMORY_AIM: f64 = 32.0;
/// Other traffic begins after the download has connected, and finds the path shaped.
const HEAD_START: Duration = Duration::from_secs(1);
/// Time for the modem's buffer to empty, and for iperf3's server to listen again.
const PAUSE: Duration = Duration::from_millis(1_500);
/// The rates of a video call and of a flood, as multiples of the line's.
const CALL_RATE: f64 = 0.5;
const FLOOD_RATE: f64 = 10.0;

const SHORT_BUFFER: Line = Line { buffer: Duration::from_millis(30), ..MODEM };
const JITTER: Line = Line { jitter: 0.8, ..MODEM };

#[derive(Clone, Copy)]
enum OtherTraffic {
    None,
    Upload,
    VideoCall,
    Flood,
}

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    line: Line,
    other: OtherTraffic,
}

const CASES: [Case; 6] = [
    Case { name: "a rate that halves and doubles", line: MOBILE, other: OtherTraffic::None },
    Case { name: "12 ms of jitter each way", line: JITTER, other: OtherTraffic::None },
    Case { name: "an upload in the home", line: MODEM, other: OtherTraffic::Upload },
    Case { name: "an upload, 30 ms of buffer", line: SHORT_BUFFER, other: OtherTraffic::Upload },
    Case {
        name: "a video call, 30 ms of buffer",
        line: SHORT_BUFFER,
        other: OtherTraffic::VideoCall,
    },
    Case { name: "a UDP flood from a container", line: MODEM, other: OtherTraffic::Flood },
];
const WITHOUT_BBR: Case = Case { name: "without BBR", line: MODEM, other: OtherTraffic::None };

struct Comparison<'a> {
    earlier: &'a Home<'a>,
    runs: usize,
    length: Duration,
}

pub(crate) fn rows(runs: usize, quick: bool) -> anyhow::Result<Vec<Row>> {
    let program = earlier_program().context("this part needs --earlier")?;
    let _allowed = cubic::Allowed::new()?;
    let earlier_hosts = Home::hosts()?;
    let earlier = Home::start(&earlier_hosts, |node| node.start_daemon_of(&program))?;
    let length = Duration::from_secs(if quick { 8 } else { 12 });
    let comparison = Comparison { earlier: &earlier, runs, length };
    let mut rows = comparison.with_defaults()?;
    rows.push(comparison.without_bbr()?);
    Ok(rows)
}

impl Comparison<'_> {
    fn with_defaults(&self) -> anyhow::Result<Vec<Row>> {
        let hosts = Home::hosts()?;
        let home = Home::start(&hosts, Node::start_daemon)?;
        let before = peak_memory(home.worker())?;
        let mut rows = Vec::new();
        for case in CASES {
            rows.push(self.row(&home, case)?);
        }
        rows.push(Row {
            what: "growth of the engine's peak memory".to_owned(),
            unit: "MiB",
            ours: (peak_memory(home.worker())? - before).into(),
            aim: Aim::AtMost(MEMORY_AIM),
        });
        Ok(rows)
    }

    fn without_bbr(&self) -> anyhow::Result<Row> {
        let hosts = Home::hosts()?;
        let home =
            Home::start(&hosts, |node| node.start_daemon_with_arguments(&["--without-bbr"]))?;
        self.row(&home, WITHOUT_BBR)
    }

    fn row(&self, home: &Home<'_>, case: Case) -> anyhow::Result<Row> {
        let _lines = [home.connect(case.line)?, self.earlier.connect(case.line)?];
        // The engine learns a new round trip only from a path that is nearly idle.
        home.idle()?;
        self.earlier.idle()?;
        let mut runs = Vec::new();
        for _ in 0..self.runs {
            let run = thread::scope(|scope| {
                let earlier = scope.spawn(|| self.download(self.earlier, case));
                let ours = self.download(home, case)?;
                anyhow::Ok([ours, earlier.join().expect("a download does not panic")?])
            });
            runs.push(run.context(case.name)?);
            thread::sleep(PAUSE);
        }
        let [ours, peer] = middle(runs)?;
        Ok(Row {
            what: format!("{}: a download, against the earlier version", case.name),
            unit: "Mbit/s",
            ours,
            aim: Aim::Ratio { peer, least: AIM },
        })
    }

    fn download(&self, home: &Home<'_>, case: Case) -> anyhow::Result<f64> {
        thread::scope(|scope| {
            let download = scope.spawn(|| home.download_alone(self.length));
            thread::sleep(HEAD_START);
            let length = self.length - HEAD_START;
            match case.other {
                OtherTraffic::None => {}
                OtherTraffic::Upload => home.beside_the_overlay().upload(length)?,
                OtherTraffic::VideoCall => {
                    home.beside_the_overlay().send_datagrams(case.line.up * CALL_RATE, length)?;
                }
                OtherTraffic::Flood => {
                    home.between_containers()?.send_datagrams(case.line.up * FLOOD_RATE, length)?;
                }
            }
            download.join().expect("a download does not panic")
        })
    }
}

fn peak_memory(node: &Node) -> anyhow::Result<f64> {
    mib(&fs::read_to_string(format!("/proc/{}/status", node.net_pid()?))?, "VmHWM:")
}
