//! Types in the BTF of eBPF objects (`Documentation/bpf/btf.rst` in the kernel's sources).
//!
//! LLVM writes forward declarations in the order of their addresses in its memory. So two builds of
//! the same source may number them differently. [`types`] does not depend on that.

use anyhow::{Context as _, ensure};

const MAGIC: u16 = 0xeb9f;
/// Bytes that all types have: name, kind and number of members, size or type.
const TYPE: usize = 12;

/// Kinds of types.
mod kind {
    pub(super) const INT: u32 = 1;
    pub(super) const POINTER: u32 = 2;
    pub(super) const ARRAY: u32 = 3;
    pub(super) const STRUCT: u32 = 4;
    pub(super) const UNION: u32 = 5;
    pub(super) const ENUM: u32 = 6;
    pub(super) const FORWARD: u32 = 7;
    pub(super) const TYPEDEF: u32 = 8;
    pub(super) const FUNCTION: u32 = 12;
    pub(super) const PROTOTYPE: u32 = 13;
    pub(super) const VARIABLE: u32 = 14;
    pub(super) const SECTION: u32 = 15;
    pub(super) const DECLARATION_TAG: u32 = 17;
    pub(super) const TYPE_TAG: u32 = 18;
    pub(super) const ENUM_64: u32 = 19;
}

/// The types of an object.
struct Btf<'a> {
    bytes: &'a [u8],
    /// Where the names begin.
    strings: usize,
    /// Where each type begins, by its number. Number 0 is `void`.
    types: Vec<Option<usize>>,
}

impl<'a> Btf<'a> {
    fn parse(bytes: &'a [u8]) -> anyhow::Result<Self> {
        let mut btf = Self { bytes, strings: 0, types: vec![None] };
        ensure!(btf.word(0)? & 0xffff == u32::from(MAGIC), "this is no BTF");
        let header = btf.word(4)? as usize;
        let mut at = header + btf.word(8)? as usize;
        let end = at + btf.word(12)? as usize;
        btf.strings = header + btf.word(16)? as usize;
        while at < end {
            btf.types.push(Some(at));
            let info = btf.word(at + 4)?;
            at += TYPE + members_length(info >> 24 & 0x1f, (info & 0xffff) as usize);
        }
        Ok(btf)
    }

    fn word(&self, at: usize) -> anyhow::Result<u32> {
        let bytes = self.bytes.get(at..).and_then(<[u8]>::first_chunk);
        Ok(u32::from_le_bytes(*bytes.context("the BTF is cut off")?))
    }

    fn text(&self, offset: u32) -> anyhow::Result<String> {
        let rest = self.bytes.get(self.strings + offset as usize..);
        let rest = rest.context("a name is outside the BTF")?;
        let end = rest.iter().position(|byte| *byte == 0).context("a name has no end")?;
        Ok(String::from_utf8_lossy(&rest[..end]).into_owned())
    }
}

/// Describes all types but forward declarations, in their order. Names take the place of offsets.
pub(crate) fn types(btf: &[u8]) -> anyhow::Result<Vec<String>> {
    let btf = Btf::parse(btf)?;
    let (word, text, types) = (|at: usize| btf.word(at), |offset| btf.text(offset), &btf.types);
    let name = |number: u32| -> anyhow::Result<String> {
        match types.get(number as usize).context("there is no such type")? {
            Some(at) if word(at + 4)? >> 24 & 0x1f == kind::FORWARD => text(word(*at)?),
            _ => Ok(number.to_string()),
        }
    };
    let mut described = Vec::new();
    for at in types.iter().flatten().copied() {
        let (info, last) = (word(at + 4)?, word(at + 8)?);
        let (kind, count) = (info >> 24 & 0x1f, (info & 0xffff) as usize);
        if kind == kind::FORWARD {
            continue;
        }
        let last = if refers(kind) { name(last)? } else { last.to_string() };
        let mut parts = vec![text(word(at)?)?, format!("{info:x}"), last];
        // Which words of each member are names and types.
        let (size, names, numbers): (usize, &[usize], &[usize]) = match kind {
            kind::ARRAY => (3, &[], &[0, 1]),
            kind::STRUCT | kind::UNION => (3, &[0], &[1]),
            kind::PROTOTYPE => (2, &[0], &[1]),
            kind::SECTION => (3, &[], &[0]),
            kind::ENUM => (2, &[0], &[]),
            kind::ENUM_64 => (3, &[0], &[]),
            _ => (members_length(kind, count) / 4, &[], &[]),
        };
        for index in 0..members_length(kind, count) / 4 {
            let value = word(at + TYPE + 4 * index)?;
            let part = index % size;
            parts.push(match () {
                () if names.contains(&part) => text(value)?,
                () if numbers.contains(&part) => name(value)?,
                () => value.to_string(),
            });
        }
        described.push(parts.join(" "));
    }
    Ok(described)
}

/// Whether the last word of a type is the number of another.
fn refers(kind: u32) -> bool {
    use kind::{DECLARATION_TAG, FUNCTION, POINTER, PROTOTYPE, TYPE_TAG, TYPEDEF, VARIABLE};
    // `volatile`, `const` and `restrict` follow the typedef.
    [POINTER, FUNCTION, PROTOTYPE, VARIABLE, DECLARATION_TAG, TYPE_TAG].contains(&kind)
        || (TYPEDEF..FUNCTION).contains(&kind)
}

/// Bytes behind the part that all types have.
fn members_length(kind: u32, count: usize) -> usize {
    match kind {
        kind::INT | kind::VARIABLE | kind::DECLARATION_TAG => 4,
        kind::ARRAY => 12,
        kind::STRUCT | kind::UNION | kind::SECTION | kind::ENUM_64 => 12 * count,
        kind::ENUM | kind::PROTOTYPE => 8 * count,
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
