//! The maps with the addresses that name servers have told containers. `shoal net` writes them. They are
//! pinned, so that they outlast that process, and the daemon finds the names of addresses there.
use crate::{
    LbError, bpffs,
    destinations::RESOLVED,
    maps::{entries, failed, put},
    sizes::Machine,
};
use aya::{
    Pod,
    maps::{HashMap, Map, MapData},
};
use shoal_maps::{Address, Answer, AnswerKey, MAX_ANSWERS, MAX_RESOLVED, Resolved, ResolvedKey};
use std::{collections::BTreeMap, fmt, io, path::Path};

const ANSWERS: &str = "ANSWERS";
/// `BPF_F_NO_PREALLOC`, as the programs declare `RESOLVED`.
const SPARSE: u32 = 1;
/// `BPF_EXIST`.
const EXIST: u64 = 2;

/// A name, and the monotonic time of its last answer, ns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AnsweredName {
    /// In lower case, without the final dot. A container has chosen it.
    pub name: String,
    /// The time.
    pub at: u64,
}

/// `ANSWERS` and `RESOLVED`, independent of the [`crate::Lb`].
pub struct AnswerMaps {
    answers: HashMap<MapData, AnswerKey, Answer>,
    resolved: HashMap<MapData, ResolvedKey, Resolved>,
}

impl fmt::Debug for AnswerMaps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnswerMaps").finish_non_exhaustive()
    }
}

impl AnswerMaps {
    /// Pins the maps that are missing below `bpf_root`. `shoal net` starts before the programs are loaded,
    /// and cannot open a map later.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn pin(bpf_root: &Path) -> Result<(), LbError> {
        fn pin<K: Pod, V: Pod>(dir: &Path, name: &'static str, size: u32) -> Result<(), LbError> {
            let path = dir.join(name);
            if path.exists() {
                return Ok(());
            }
            let size = Machine::this().size(name, size).first;
            let pinned = create::<K, V>(name, size)?.pin(&path).map_err(io::Error::other);
            pinned.map_err(bpffs::failed("pin a map at", &path))
        }
        let dir = bpffs::prepare(bpf_root)?;
        pin::<AnswerKey, Answer>(&dir, ANSWERS, MAX_ANSWERS)?;
        pin::<ResolvedKey, Resolved>(&dir, RESOLVED, MAX_RESOLVED)
    }

    /// Opens what [`AnswerMaps::pin`] has made.
    ///
    /// # Errors
    /// When they are missing, or have another shape.
    pub fn open(bpf_root: &Path) -> Result<AnswerMaps, LbError> {
        let dir = bpffs::layout(bpf_root);
        let open = |name| MapData::from_pin(dir.join(name)).map_err(failed("open", name));
        Ok(AnswerMaps {
            answers: Map::HashMap(open(ANSWERS)?).try_into().map_err(failed("use", ANSWERS))?,
            resolved: Map::HashMap(open(RESOLVED)?).try_into().map_err(failed("use", RESOLVED))?,
        })
    }

    /// Makes maps with so many entries that no program reads, for tests.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn unpinned(size: u32) -> Result<AnswerMaps, LbError> {
        Ok(AnswerMaps { answers: create(ANSWERS, size)?, resolved: create(RESOLVED, size)? })
    }

    /// Another handle on the same maps.
    ///
    /// # Errors
    /// When the process has no descriptors left.
    pub fn duplicate(&self) -> Result<AnswerMaps, LbError> {
        fn of<K: Pod, V: Pod>(
            map: &HashMap<MapData, K, V>,
            name: &'static str,
        ) -> Result<HashMap<MapData, K, V>, LbError> {
            let id = aya::maps::IterableMap::map(map).info().map_err(failed("open", name))?.id();
            let map = MapData::from_id(id).map_err(failed("open", name))?;
            Map::HashMap(map).try_into().map_err(failed("use", name))
        }
        Ok(AnswerMaps {
            answers: of(&self.answers, ANSWERS)?,
            resolved: of(&self.resolved, RESOLVED)?,
        })
    }

    /// All answers.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn answers(&self) -> Result<BTreeMap<AnswerKey, AnsweredName>, LbError> {
        let all = entries(&self.answers, ANSWERS)?.into_iter();
        Ok(all.map(|(key, answer)| (key, read(&answer))).collect())
    }

    /// All entries of `RESOLVED`.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn resolved(&self) -> Result<BTreeMap<ResolvedKey, Resolved>, LbError> {
        entries(&self.resolved, RESOLVED)
    }

    /// The name for which a service was told an address last.
    pub fn name_of(&self, service: u64, address: Address) -> Option<String> {
        let name = self.resolved.get(&ResolvedKey::of_name(service, address), 0).ok()?.name;
        self.answer(&AnswerKey { service, address, name }).map(|answer| answer.name)
    }

    /// One answer.
    pub fn answer(&self, key: &AnswerKey) -> Option<AnsweredName> {
        self.answers.get(key, 0).ok().as_ref().map(read)
    }

    /// Writes an answer. Returns whether it is a new entry.
    ///
    /// # Errors
    /// When the map is full.
    pub fn remember(&mut self, key: AnswerKey, name: &str, at: u64) -> Result<bool, LbError> {
        let mut answer = Answer { at, length: name.len() as u64, ..Answer::default() };
        let room = answer.name.as_flattened_mut();
        room.iter_mut().zip(name.bytes()).for_each(|(to, byte)| *to = byte);
        write(&mut self.answers, ANSWERS, key, answer)
    }

    /// Writes an entry of `RESOLVED`. Returns whether it is a new one.
    ///
    /// # Errors
    /// When the map is full.
    pub fn resolve(&mut self, key: ResolvedKey, value: Resolved) -> Result<bool, LbError> {
        write(&mut self.resolved, RESOLVED, key, value)
    }

    /// Removes entries of both maps. They may be gone already.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn remove(
        &mut self,
        resolved: &[ResolvedKey],
        answers: &[AnswerKey],
    ) -> Result<(), LbError> {
        resolved.iter().try_for_each(|key| put(&mut self.resolved, RESOLVED, *key, None))?;
        answers.iter().try_for_each(|key| put(&mut self.answers, ANSWERS, *key, None))
    }
}

fn create<K: Pod, V: Pod>(
    name: &'static str,
    size: u32,
) -> Result<HashMap<MapData, K, V>, LbError> {
    HashMap::create(size, SPARSE).map_err(failed("make", name))
}

fn read(answer: &Answer) -> AnsweredName {
    let name = answer.name.as_flattened().get(..answer.length as usize).unwrap_or_default();
    AnsweredName { name: String::from_utf8_lossy(name).into_owned(), at: answer.at }
}

/// Most answers repeat an earlier one, so that is tried first.
fn write<K: Pod, V: Pod>(
    map: &mut HashMap<MapData, K, V>,
    name: &'static str,
    key: K,
    value: V,
) -> Result<bool, LbError> {
    let is_new = map.insert(&key, &value, EXIST).is_err();
    if is_new {
        put(map, name, key, Some(value))?;
    }
    Ok(is_new)
}
