//! The maps `VIPS` and `VIP_FILTER`. The second is a bitmap filter, which excludes nearly all
//! addresses that are no VIP.
use crate::{
    LbError,
    maps::{all, failed, put, shared, take},
    table_memory::TableMemory,
};
use aya::{
    Ebpf,
    maps::{HashMap, Map, MapData, MapError},
};
use shoal_maps::{Address, VIP_FILTER_WORDS, Vip, vip_filter_bit};
use std::{
    collections::{BTreeMap, BTreeSet},
    os::fd::AsFd as _,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

const ALL: &str = "VIPS";
const FILTER: &str = "VIP_FILTER";

pub(crate) struct Vips {
    all: HashMap<MapData, Address, Vip>,
    bits: TableMemory<AtomicU64>,
    /// The VIPs of each set bit.
    set: BTreeSet<((u32, u32), Address)>,
}

impl Vips {
    /// Opens both maps in the loaded object. An earlier daemon may have died between the
    /// changes of the two, so the filter is written again. Meanwhile the bits of all VIPs stay set.
    pub(crate) fn take(ebpf: &Ebpf) -> Result<Vips, LbError> {
        let Some(Map::Array(map)) = ebpf.map(FILTER) else {
            return Err(LbError::Missing { kind: "map", name: FILTER });
        };
        let bits = TableMemory::new(map.fd().as_fd(), VIP_FILTER_WORDS as usize);
        let bits = bits.map_err(MapError::IoError).map_err(failed("use", FILTER))?;
        let mut vips = Vips { all: take(ebpf, ALL)?, bits, set: BTreeSet::new() };
        let there: Vec<Address> = all(vips.all.keys()).map_err(failed("read", ALL))?;
        vips.set_filter_bits(&there);
        let mut words = vec![0; VIP_FILTER_WORDS as usize];
        for ((word, bit), _) in &vips.set {
            words[*word as usize] |= 1_u64 << bit;
        }
        vips.bits.all().iter().zip(words).for_each(|(old, new)| old.store(new, Ordering::Release));
        Ok(vips)
    }

    pub(crate) fn read(&self) -> Result<BTreeMap<Address, Arc<Vip>>, LbError> {
        all(shared(self.all.iter())).map_err(failed("read", ALL))
    }

    /// The map `VIPS`. Call [`Self::set_filter_bits`] before a VIP is inserted there.
    pub(crate) fn all(&self) -> &HashMap<MapData, Address, Vip> {
        &self.all
    }

    /// Sets the bits of addresses that are VIPs or are about to be inserted.
    pub(crate) fn set_filter_bits(&mut self, vips: &[Address]) {
        for vip in vips {
            let bit = vip_filter_bit(vip);
            if self.set.insert((bit, *vip)) {
                self.word(bit).fetch_or(1 << bit.1, Ordering::Release);
            }
        }
    }

    pub(crate) fn put(&mut self, key: Address, vip: Option<Vip>) -> Result<(), LbError> {
        if vip.is_some() {
            self.set_filter_bits(&[key]);
        }
        put(&mut self.all, ALL, key, vip)?;
        let bit = vip_filter_bit(&key);
        if vip.is_none() && self.set.remove(&(bit, key)) {
            let others = (bit, Address([0; 16]))..=(bit, Address([u8::MAX; 16]));
            if self.set.range(others).next().is_none() {
                self.word(bit).fetch_and(!(1 << bit.1), Ordering::Release);
            }
        }
        Ok(())
    }

    fn word(&self, (word, _): (u32, u32)) -> &AtomicU64 {
        &self.bits.all()[word as usize]
    }
}
