//! Objects that tests reuse one after another: verifying the programs takes longer than most tests.
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    thread,
};

use aya::{
    Ebpf,
    maps::{Map, MapData, RingBuf},
    programs::{SchedClassifier, loaded_programs},
    util::nr_cpus,
};

use crate::system;

/// Unused objects, with their loaded programs.
static IDLE: Mutex<Vec<Ebpf>> = Mutex::new(Vec::new());

/// include/uapi/linux/bpf.h.
const BPF_F_MMAPABLE: u32 = 1 << 10;

/// An object for one test. A reused one is emptied afterwards, for the next test.
#[derive(Default)]
pub struct Lease {
    /// `None` if another process has it.
    object: Option<Ebpf>,
    is_reusable: bool,
    /// The maps and packet programs of another process's object.
    maps: BTreeMap<String, Map>,
    classifiers: BTreeMap<String, SchedClassifier>,
}

impl Lease {
    /// Lends an object. Its programs must be attached nowhere when this is dropped.
    ///
    /// # Panics
    ///
    /// As [`crate::load`].
    pub fn take() -> Lease {
        let idle = IDLE.lock().pop();
        let mut lease = Lease::from(idle.unwrap_or_else(crate::load));
        lease.is_reusable = true;
        lease
    }

    /// A line for each map and each loaded packet program, with its id in the kernel.
    pub(crate) fn ids(&self) -> String {
        let maps = self.maps().filter_map(|(name, map)| {
            Some(format!("map {name} {}\n", data(map)?.info().expect("a map's data").id()))
        });
        let programs = self.programs().filter_map(|(name, program)| {
            let program: &SchedClassifier = program.try_into().ok()?;
            Some(format!("program {name} {}\n", program.info().ok()?.id()))
        });
        maps.chain(programs).collect()
    }

    /// Opens what [`Lease::ids`] has listed in another process.
    pub(crate) fn from_ids(ids: &str) -> Lease {
        let mut lease = Lease::default();
        let mut loaded: BTreeMap<_, _> =
            loaded_programs().flatten().map(|info| (info.id(), info)).collect();
        for line in ids.lines() {
            let words = Vec::from_iter(line.split(' '));
            let (name, id) = (words[1].to_owned(), words[2].parse::<u32>().expect("an id"));
            if words[0] == "map" {
                let map = MapData::from_id(id).and_then(Map::from_map_data);
                lease.maps.insert(name, map.expect("the other process holds it"));
            } else {
                let info = loaded.remove(&id).expect("the other process holds it");
                let program = SchedClassifier::from_program_info(info, name.clone().into());
                lease.classifiers.insert(name, program.expect("its type"));
            }
        }
        lease
    }

    /// A map by name.
    pub fn map(&self, name: &str) -> Option<&Map> {
        match &self.object {
            Some(object) => object.map(name),
            None => self.maps.get(name),
        }
    }

    /// The same, to be changed.
    pub fn map_mut(&mut self, name: &str) -> Option<&mut Map> {
        match &mut self.object {
            Some(object) => object.map_mut(name),
            None => self.maps.get_mut(name),
        }
    }

    pub(crate) fn classifier(&mut self, name: &str) -> &mut SchedClassifier {
        match &mut self.object {
            Some(object) => {
                object.program_mut(name).expect("a program").try_into().expect("its type")
            }
            None => self.classifiers.get_mut(name).expect("the other process has loaded it"),
        }
    }
}

impl From<Ebpf> for Lease {
    fn from(object: Ebpf) -> Lease {
        let (maps, classifiers) = Default::default();
        Lease { object: Some(object), is_reusable: false, maps, classifiers }
    }
}

impl Deref for Lease {
    type Target = Ebpf;

    fn deref(&self) -> &Ebpf {
        self.object.as_ref().expect("an object of this process")
    }
}

impl DerefMut for Lease {
    fn deref_mut(&mut self) -> &mut Ebpf {
        self.object.as_mut().expect("an object of this process")
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // After a failed test the object's state is unknown.
        if let Some(mut object) =
            self.object.take().filter(|_| self.is_reusable && !thread::panicking())
        {
            clear(&mut object);
            IDLE.lock().push(object);
        }
    }
}

/// `None` for the kinds of maps that no test reads.
fn data(map: &Map) -> Option<&MapData> {
    match map {
        Map::Array(map)
        | Map::HashMap(map)
        | Map::LpmTrie(map)
        | Map::LruHashMap(map)
        | Map::PerCpuArray(map)
        | Map::PerCpuHashMap(map)
        | Map::PerCpuLruHashMap(map)
        | Map::RingBuf(map) => Some(map),
        _ => None,
    }
}

/// Empties all tables.
fn clear(object: &mut Ebpf) {
    for name in ["EVENTS", "WAKES"] {
        let mut ring = RingBuf::try_from(object.map_mut(name).expect("a map")).expect("its type");
        while ring.next().is_some() {}
    }
    for (_, map) in object.maps().filter(|(name, _)| !name.starts_with('.')) {
        match map {
            Map::HashMap(map)
            | Map::LruHashMap(map)
            | Map::PerCpuHashMap(map)
            | Map::PerCpuLruHashMap(map)
            | Map::LpmTrie(map) => system::empty(map.fd(), size(map).0),
            Map::Array(map) => zero(map, 1),
            Map::PerCpuArray(map) => zero(map, nr_cpus().expect("CPUs")),
            _ => {}
        }
    }
}

fn zero(map: &MapData, cpus: usize) {
    let (_, value, count) = size(map);
    let value = value.next_multiple_of(8) * cpus;
    // A system call for each element would take most of the tests' time.
    match map.info().expect("a map's data").map_flags() & BPF_F_MMAPABLE {
        0 => system::zero(map.fd(), value, count),
        _ => system::wipe(map.fd(), value * count as usize),
    }
}

/// Bytes of key and value, and the bound.
fn size(map: &MapData) -> (usize, usize, u32) {
    let info = map.info().expect("a map's data");
    (info.key_size() as usize, info.value_size() as usize, info.max_entries())
}
