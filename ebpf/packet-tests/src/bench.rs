//! One packet program under `BPF_PROG_TEST_RUN`.
use parking_lot::{Mutex, MutexGuard};
use std::{fs::File, os::fd::AsFd as _};

use aya::{
    Ebpf,
    programs::{ProgramError, SchedClassifier, TestRun, TestRunOptions},
};
use shoal_maps::{DROP_REASONS, DropReason};

use crate::{Frame, Kind, Tables, ip, isolated, local_mac, system};

/// The program left the packet to those after it (`TCX_NEXT`).
pub const PASS: i32 = -1;
/// The program dropped the packet (`TC_ACT_SHOT`).
pub const SHOT: i32 = 2;
/// The program sent the packet elsewhere (`TC_ACT_REDIRECT`).
pub const REDIRECT: i32 = 7;
/// Offsets of `priority`, `ifindex` and `gso_size` in `struct __sk_buff`, and the length of that.
const PRIORITY: usize = 32;
const IFINDEX: usize = 40;
const GSO_SIZE: usize = 176;
const SK_BUFF: usize = 192;

/// What a program did with a packet.
#[derive(Debug)]
pub struct Verdict {
    /// Its verdict for the kernel.
    pub action: i32,
    /// The packet afterwards.
    pub bytes: Vec<u8>,
}

impl Verdict {
    /// The packet after a redirect.
    ///
    /// # Panics
    ///
    /// When there was none, or the packet is broken.
    pub fn redirected(&self) -> Frame {
        assert_eq!(self.action, REDIRECT, "not redirected");
        Frame::from_ethernet(&self.bytes)
    }
}

/// Runs a loaded packet program on a packet, given from the Ethernet header on, as if it arrived on
/// an interface.
///
/// # Errors
///
/// When the kernel refuses the run: it requires a whole IP header where the Ethernet header says
/// IP.
///
/// # Panics
///
/// When there is no such program.
pub fn test_run(
    object: &Ebpf,
    program: &str,
    ifindex: u32,
    bytes: &[u8],
) -> Result<Verdict, ProgramError> {
    run(object, program, ifindex, 0, bytes)
}

/// The same for a GSO packet with segments of this size, unless that is zero.
fn run(
    object: &Ebpf,
    program: &str,
    ifindex: u32,
    segment: u32,
    bytes: &[u8],
) -> Result<Verdict, ProgramError> {
    let program: &SchedClassifier =
        object.program(program).expect("a program").try_into().expect("tcx");
    let mut context = [0; SK_BUFF];
    context[IFINDEX..IFINDEX + 4].copy_from_slice(&ifindex.to_ne_bytes());
    context[GSO_SIZE..GSO_SIZE + 4].copy_from_slice(&segment.to_ne_bytes());
    let mut out = vec![0; 4_096];
    let result = program.test_run(TestRunOptions {
        data_in: Some(bytes),
        data_out: Some(&mut out),
        ctx_in: Some(&context),
        ..TestRunOptions::default()
    })?;
    out.truncate(result.data_size_out as usize);
    Ok(Verdict { action: result.return_value as i32, bytes: out })
}

/// A program, its tables and two interfaces that stand for containers' host-side veths.
pub struct Bench {
    /// The tables.
    pub tables: Tables,
    program: &'static str,
    /// Interface that packets arrive on.
    pub ifindex: u32,
    /// Another one.
    pub other: u32,
    segment: u32,
}

impl Bench {
    /// Loads the program in the calling thread's namespace.
    ///
    /// # Panics
    ///
    /// When it does not load.
    pub fn new(program: &'static str) -> Bench {
        ip("link add one type veth peer name two");
        let mut tables = Tables::reused();
        tables.program(program);
        Bench {
            tables,
            program,
            ifindex: system::ifindex("one"),
            other: system::ifindex("two"),
            segment: 0,
        }
    }

    /// Loads another program and keeps the tables.
    ///
    /// # Panics
    ///
    /// When it does not load.
    pub fn switch(&mut self, program: &'static str) {
        self.tables.program(program);
        self.program = program;
    }

    /// Runs the program on a packet.
    pub fn run(&mut self, frame: &Frame) -> Verdict {
        self.run_bytes(&frame.ethernet())
    }

    /// Runs the program on a GSO packet with segments of this size.
    pub fn run_aggregated(&mut self, frame: &Frame, segment: u32) -> Verdict {
        self.segment = segment;
        let verdict = self.run(frame);
        self.segment = 0;
        verdict
    }

    /// Runs the program on a packet given from the Ethernet header on.
    ///
    /// # Panics
    ///
    /// When the kernel refuses the run.
    pub fn run_bytes(&mut self, bytes: &[u8]) -> Verdict {
        run(&self.tables.object, self.program, self.ifindex, self.segment, bytes)
            .unwrap_or_else(|error| panic!("test run: {error:?}"))
    }

    /// Runs the program on a packet with a network card's sum (`CHECKSUM_COMPLETE`), and returns whether
    /// that sum is still correct. Returns `None` before Linux 6.11, which cannot check it.
    ///
    /// # Panics
    ///
    /// When the packet is not redirected.
    pub fn keeps_complete_sum(&mut self, bytes: &[u8], priority: u32) -> Option<bool> {
        let mut context = [0; SK_BUFF];
        context[PRIORITY..PRIORITY + 4].copy_from_slice(&priority.to_ne_bytes());
        context[IFINDEX..IFINDEX + 4].copy_from_slice(&self.ifindex.to_ne_bytes());
        let program = self.tables.program(self.program).fd().expect("it is loaded");
        match system::run_with_complete_sum(program.as_fd(), bytes, &context) {
            Ok(REDIRECT) => Some(true),
            Err(error) if error.raw_os_error() == Some(libc::EBADMSG) => Some(false),
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => None,
            other => panic!("not redirected: {other:?}"),
        }
    }

    /// Runs the program on a packet that must be dropped and counted for this reason alone.
    pub fn expect_drop(&mut self, frame: &Frame, reason: DropReason) {
        self.expect_drop_bytes(&frame.ethernet(), reason);
    }

    /// The same on bytes.
    ///
    /// # Panics
    ///
    /// When it is not.
    pub fn expect_drop_bytes(&mut self, bytes: &[u8], reason: DropReason) {
        let before = self.drops();
        let verdict = self.run_bytes(bytes);
        let after = self.drops();
        let counted: Vec<_> = DROP_REASONS
            .iter()
            .zip(before.iter().zip(&after))
            .filter(|(_, (before, after))| before != after)
            .map(|((reason, _), _)| *reason)
            .collect();
        assert_eq!((verdict.action, counted), (SHOT, vec![reason]));
    }

    /// Runs the program on a packet that must be refused by an ICMP error and counted for this
    /// reason alone.
    ///
    /// # Panics
    ///
    /// When it is not.
    pub fn expect_refusal(&mut self, frame: &Frame, reason: DropReason) {
        let before = self.tables.dropped(reason);
        let got = self.run(frame).redirected();
        assert_eq!(self.tables.dropped(reason), before + 1, "not counted as {reason:?}");
        let (v4, v6) = match reason {
            DropReason::Internal | DropReason::NotAllowed => ([3, 13], [1, 1]),
            // Linux reports these codes to UDP sockets.
            _ if frame.kind == Kind::Udp => ([3, 6], [1, 6]),
            _ => ([3, 0], [1, 0]),
        };
        let (kind, header) = if frame.source.is_ipv4() { (v4, 20) } else { (v6, 40) };
        assert_eq!(got.kind, Kind::Icmp { kind });
        let ends = (got.source.ip(), got.destination.ip(), got.to);
        assert_eq!(ends, (frame.destination.ip(), frame.source.ip(), local_mac(self.ifindex)));
        assert_eq!(got.payload, frame.ip()[..header + 8], "not what was refused");
    }

    /// Runs the program on a packet that must pass unchanged and uncounted.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn expect_pass(&mut self, bytes: &[u8]) {
        let before = self.drops();
        let verdict = self.run_bytes(bytes);
        assert_eq!((verdict.action, &verdict.bytes[..]), (PASS, bytes));
        assert_eq!(before, self.drops(), "a passed packet was counted as dropped");
    }

    fn drops(&mut self) -> Vec<u64> {
        DROP_REASONS.iter().map(|(reason, _)| self.tables.dropped(*reason)).collect()
    }
}

/// A bench that the tests of a program share, one at a time: loading the programs takes longer than
/// all their packets.
pub struct SharedBench {
    namespace: File,
    bench: Mutex<Bench>,
}

impl SharedBench {
    /// Loads a program and fills its tables.
    ///
    /// # Panics
    ///
    /// As [`Bench::new`].
    pub fn new(program: &'static str, fill: impl FnOnce(&mut Bench) + Send) -> SharedBench {
        // The calling thread may be in the namespace of another bench.
        isolated(|| {
            let namespace = File::open("/proc/thread-self/ns/net").expect("its own namespace");
            let mut bench = Bench::new(program);
            fill(&mut bench);
            SharedBench { namespace, bench: Mutex::new(bench) }
        })
    }

    /// The bench, with the calling thread moved to its namespace.
    pub fn take(&self) -> MutexGuard<'_, Bench> {
        // The state that a failed test leaves does not affect the next one.
        let bench = self.bench.lock();
        system::enter_network_namespace(&self.namespace);
        bench
    }
}
