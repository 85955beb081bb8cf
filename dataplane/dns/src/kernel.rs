//! Answers of the name servers that the kernel gives in their place (`ebpf/programs/src/names`).
//!
//! A name server stores each of its answers about names of the cluster here, unless it is unusual.
//! A program at the container's loopback device then answers the same question. A new name table
//! has another number, which ends all answers from the last one at once.
mod entry;

use crate::{answer::Found, query::Query};
use aya::{
    Ebpf,
    maps::{Array, HashMap, Map, MapData, MapError, PerCpuArray, SkStorage},
    programs::{SchedClassifier, tc::SchedClassifierLink},
};
use parking_lot::Mutex;
use shoal_lb::attach_to_loopback;
use shoal_maps::{MAX_NAME_ANSWERS, NameAnswer, NameKey};
use std::{collections::VecDeque, fmt, io, net::UdpSocket, sync::Once};

/// Flag of `bpf(2)`: adds an entry, but replaces none. The program drops a response if its entry
/// changes in between.
const BPF_NOEXIST: u64 = 1;
/// Answers from earlier tables are removed only beyond this many entries, so that the program has
/// long finished with them.
const KEPT_ANSWERS: usize = 128;
/// The number of no name table.
const NO_TABLE: u64 = u64::MAX;

/// The loaded program and its maps, which all name servers of a node share. They end with the
/// process.
pub(crate) struct KernelAnswers {
    program: Mutex<Ebpf>,
    maps: Mutex<KernelMaps>,
    count: PerCpuArray<MapData, u64>,
    /// Whether a failure to attach the program was logged.
    reported: Once,
}

struct KernelMaps {
    /// Ids of the networks of each container, by the socket of its name server.
    servers: SkStorage<MapData, u64>,
    answers: HashMap<MapData, NameKey, NameAnswer>,
    /// The keys of `answers`, oldest first.
    stored: VecDeque<NameKey>,
    table: Array<MapData, u64>,
}

/// The program at the loopback device of one container.
#[derive(Debug)]
pub(crate) struct KernelServer {
    /// Id of the container's networks.
    networks: u64,
    /// `None` if the kernel has no links: then the program stays until it is replaced.
    pub(crate) link: Option<ProgramLink>,
}

/// Keeps the program at a container's loopback device, until it is dropped.
#[derive(Debug)]
pub struct ProgramLink {
    _link: SchedClassifierLink,
}

impl KernelAnswers {
    pub(crate) fn load() -> io::Result<KernelAnswers> {
        let mut ebpf = Ebpf::load(shoal_objects::NAMES).map_err(io::Error::other)?;
        let answers = program(&mut ebpf)?;
        shoal_common::without_signals(|| answers.load()).map_err(io::Error::other)?;
        let maps = KernelMaps {
            servers: take(&mut ebpf, "NAME_SERVERS")?,
            answers: take(&mut ebpf, "NAME_ANSWERS")?,
            stored: VecDeque::new(),
            table: take(&mut ebpf, "NAME_TABLE")?,
        };
        let count = take(&mut ebpf, "NAME_COUNT")?;
        let (program, maps) = (Mutex::new(ebpf), Mutex::new(maps));
        Ok(KernelAnswers { program, maps, count, reported: Once::new() })
    }

    /// Answers in place of the name server with this socket, in the calling thread's network
    /// namespace. `None` if the kernel refuses, which is logged once.
    pub(crate) fn serve(
        &self,
        socket: &UdpSocket,
        networks: &[String],
        link: Option<ProgramLink>,
    ) -> Option<KernelServer> {
        match self.attach(socket, shoal_maps::id(&networks.join(" ")), link) {
            Ok(server) => Some(server),
            Err(error) => {
                self.reported.call_once(|| {
                    tracing::warn!(
                        %error,
                        "the kernel cannot answer DNS queries of a container; its DNS server does"
                    );
                });
                None
            }
        }
    }

    fn attach(
        &self,
        socket: &UdpSocket,
        networks: u64,
        link: Option<ProgramLink>,
    ) -> io::Result<KernelServer> {
        let mut maps = self.maps.lock();
        if let Err(error) = maps.servers.insert(socket, &networks, 0) {
            // The container may have been on other networks.
            let _ = maps.servers.remove(socket);
            return Err(io::Error::other(error));
        }
        drop(maps);
        if link.is_some() {
            return Ok(KernelServer { networks, link });
        }
        let mut ebpf = self.program.lock();
        let link = attach_to_loopback(program(&mut ebpf)?).map_err(io::Error::other)?;
        Ok(KernelServer { networks, link: link.map(|_link| ProgramLink { _link }) })
    }

    /// Ends all answers from other tables than the one with this number.
    pub(crate) fn set_table(&self, number: u64) {
        if let Err(error) = self.maps.lock().table.set(0, &number, 0) {
            tracing::error!(%error, "the kernel may give DNS answers from an earlier table");
        }
    }

    /// Ends all answers.
    pub(crate) fn end(&self) {
        self.set_table(NO_TABLE);
    }

    /// Stores what the table with this number has for a query, if the kernel can answer that.
    pub(crate) fn store(
        &self,
        server: &KernelServer,
        table: u64,
        query: &Query,
        found: &Found<'_>,
    ) {
        let Some((key, answer)) = entry::entry(table, server.networks, query, found) else {
            return;
        };
        let mut maps = self.maps.lock();
        maps.make_room(table);
        // An error says that the answer is there already, or that the name server has to continue
        // answering.
        if maps.answers.insert(&key, &answer, BPF_NOEXIST).is_ok() {
            maps.stored.push_back(key);
        }
    }

    /// Number of queries that the kernel has answered.
    pub(crate) fn count(&self) -> u64 {
        self.count.get(&0, 0).map_or(0, |by_cpu| by_cpu.iter().sum())
    }
}

impl KernelMaps {
    /// Removes the oldest answer from a full map, and answers from other tables than this one.
    fn make_room(&mut self, table: u64) {
        // Two for each new answer, so that the map shrinks and no query waits long.
        for _ in 0..2 {
            let Some(oldest) = self.stored.front() else { return };
            let is_stale = oldest.table != table && self.stored.len() > KEPT_ANSWERS;
            if is_stale || self.stored.len() >= MAX_NAME_ANSWERS as usize {
                // Fails only if the entry is gone.
                let _ = self.answers.remove(oldest);
                self.stored.pop_front();
            }
        }
    }
}

impl fmt::Debug for KernelAnswers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KernelAnswers").finish_non_exhaustive()
    }
}

fn program(ebpf: &mut Ebpf) -> io::Result<&mut SchedClassifier> {
    let program = ebpf.program_mut("answer_names");
    let program = program.ok_or_else(|| io::Error::other("there is no program answer_names"))?;
    program.try_into().map_err(io::Error::other)
}

fn take<M: TryFrom<Map, Error = MapError>>(ebpf: &mut Ebpf, name: &str) -> io::Result<M> {
    let map = ebpf.take_map(name);
    let map = map.ok_or_else(|| io::Error::other(format!("there is no map {name}")))?;
    M::try_from(map).map_err(io::Error::other)
}
