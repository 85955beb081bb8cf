//! Maps whose keys and values are handled as bytes, to create, count and copy maps of any type.
#![expect(unsafe_code, reason = "system calls")]
use crate::{LbError, bpffs, kernel, maps::failed};
use aya::maps::{MapData, MapType};
use std::{
    cell::Cell,
    io,
    os::fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd},
    path::{Path, PathBuf},
};

/// `BPF_MAP_CREATE`.
const MAP_CREATE: libc::c_long = 0;
/// `BPF_MAP_UPDATE_ELEM`.
const MAP_UPDATE: libc::c_long = 2;
/// Entries read by one call.
const BATCH: usize = 256;

/// The first arguments of `BPF_MAP_CREATE`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Definition {
    /// A [`MapType`].
    pub(crate) kind: u32,
    pub(crate) key_bytes: u32,
    pub(crate) value_bytes: u32,
    pub(crate) entries: u32,
    pub(crate) flags: u32,
}

/// An open map.
pub(crate) struct RawMap {
    name: &'static str,
    data: MapData,
    definition: Definition,
    id: u32,
}

impl RawMap {
    pub(crate) fn open(path: &Path, name: &'static str) -> Result<RawMap, LbError> {
        RawMap::new(MapData::from_pin(path).map_err(failed("open", name))?, name)
    }

    pub(crate) fn create(name: &'static str, definition: Definition) -> Result<RawMap, LbError> {
        #[repr(C)]
        struct Attr {
            definition: Definition,
            unused: [u32; 2],
            name: [u8; 16],
        }
        let mut attr = Attr { definition, unused: [0; 2], name: [0; 16] };
        attr.name[..15].iter_mut().zip(name.bytes()).for_each(|(to, from)| *to = from);
        // SAFETY: `attr` has the layout of this command, whose result is a new descriptor.
        let fd = unsafe { kernel::bpf(MAP_CREATE, &attr).map(|fd| OwnedFd::from_raw_fd(fd)) };
        let data = fd.map_err(Into::into).and_then(MapData::from_fd);
        RawMap::new(data.map_err(failed("create", name))?, name)
    }

    fn new(data: MapData, name: &'static str) -> Result<RawMap, LbError> {
        let info = data.info().map_err(failed("look at", name))?;
        let definition = Definition {
            kind: info.map_type().map_err(failed("look at", name))? as u32,
            key_bytes: info.key_size(),
            value_bytes: info.value_size(),
            entries: info.max_entries(),
            flags: info.map_flags(),
        };
        Ok(RawMap { name, data, definition, id: info.id() })
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn definition(&self) -> Definition {
        self.definition
    }

    /// The kernel's number for this map.
    pub(crate) fn id(&self) -> u32 {
        self.id
    }

    pub(crate) fn pin(&self, path: &Path) -> Result<(), LbError> {
        self.data.pin(path).map_err(io::Error::other).map_err(bpffs::failed("pin a map at", path))
    }

    /// The number of entries. An array is always full.
    pub(crate) fn count(&self) -> Result<u32, LbError> {
        if self.is(MapType::Array) {
            return Ok(self.definition.entries);
        }
        let mut count = 0;
        let read = self.visit(&mut |_, _| {
            count += 1;
            Ok(())
        });
        read.map_err(|error| failed("read", self.name)(error.into()))?;
        Ok(count)
    }

    /// Copies the entries, with the flags of `BPF_MAP_UPDATE_ELEM`.
    pub(crate) fn copy_to(&self, target: &RawMap, flags: u64) -> Result<(), LbError> {
        let copy = || {
            let value_bytes = target.value_bytes()?;
            self.visit(&mut |key, value| {
                if key.len() != target.definition.key_bytes as usize || value.len() != value_bytes {
                    return Err(io::ErrorKind::InvalidData.into());
                }
                #[repr(C)]
                struct Attr {
                    map: u32,
                    pad: u32,
                    key: u64,
                    value: u64,
                    flags: u64,
                }
                let key = key.as_ptr() as u64;
                let attr =
                    Attr { map: target.fd(), pad: 0, key, value: value.as_ptr() as u64, flags };
                // SAFETY: the layout is this command's; key and value have the map's sizes.
                match unsafe { kernel::bpf(MAP_UPDATE, &attr) } {
                    Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
                    _ => Ok(()),
                }
            })
        };
        copy().map_err(|error| failed("copy", self.name)(error.into()))
    }

    fn visit(&self, each: &mut impl FnMut(&[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
        let key_bytes = self.definition.key_bytes as usize;
        let value_bytes = self.value_bytes()?;
        let mut keys = vec![0_u8; BATCH * key_bytes];
        let mut values = vec![0_u8; BATCH * value_bytes];
        // The number of a hash bucket, or a key.
        let mut position = vec![0_u8; key_bytes.max(size_of::<u32>())];
        let next = position.as_mut_ptr() as u64;
        let mut from = 0;
        loop {
            let batch = kernel::Batch {
                from,
                next,
                keys: keys.as_mut_ptr() as u64,
                values: values.as_mut_ptr() as u64,
                count: Cell::new(BATCH as u32),
                map: self.fd(),
                element_flags: 0,
                flags: 0,
            };
            // SAFETY: the layout is this command's; the buffers have room for `count` entries.
            let is_last = match unsafe { kernel::bpf(kernel::MAP_LOOKUP_BATCH, &batch) } {
                Ok(_) => false,
                Err(error) if error.kind() == io::ErrorKind::NotFound => true,
                Err(error) => return Err(error),
            };
            let entries = keys.chunks(key_bytes).zip(values.chunks(value_bytes));
            entries
                .take(batch.count.get() as usize)
                .try_for_each(|(key, value)| each(key, value))?;
            if is_last {
                return Ok(());
            }
            from = next;
        }
    }

    /// The size of a value in system calls, which pass the values of all CPUs together.
    fn value_bytes(&self) -> io::Result<usize> {
        let bytes = self.definition.value_bytes as usize;
        let per_cpu = [MapType::PerCpuHash, MapType::PerCpuArray, MapType::LruPerCpuHash];
        if per_cpu.into_iter().any(|kind| self.is(kind)) {
            let cpus = aya::util::nr_cpus().map_err(|(_, error)| error)?;
            return Ok(bytes.next_multiple_of(8) * cpus);
        }
        Ok(bytes)
    }

    pub(crate) fn is(&self, kind: MapType) -> bool {
        self.definition.kind == kind as u32
    }

    fn fd(&self) -> u32 {
        self.data.fd().as_fd().as_raw_fd() as u32
    }
}

/// The pin of a map's replacement until it is complete.
pub(crate) fn next_pin(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}-next"))
}
