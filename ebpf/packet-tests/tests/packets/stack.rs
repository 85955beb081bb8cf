//! The stack of the programs' call chains, as Linux 6.1 counts it: each function's part is rounded
//! up to 32 bytes. Newer kernels count less, so their verifier does not notice an excess.
use std::collections::{BTreeMap, HashMap};

use object::{
    Endianness, Object, ObjectSection, ObjectSymbol, RelocationTarget, SymbolKind,
    read::elf::ElfFile64,
};

/// `MAX_BPF_STACK` of the kernel.
const MAX_STACK: u32 = 512;
/// Unit in which the kernel counts.
const UNIT: u32 = 32;
/// Register that points at the end of a function's stack frame.
const FRAME: u8 = 10;
/// Bytes of an instruction.
const WIDTH: u64 = 8;

/// Operation codes (`include/uapi/linux/bpf.h`): 64-bit copy of a register, 64-bit addition of a
/// constant, call, and the load of a 64-bit constant, which takes two instructions.
const COPY: u8 = 0xbf;
const ADD: u8 = 0x07;
const CALL: u8 = 0x85;
const LOAD_CONSTANT: u8 = 0x18;
/// Classes of operation codes: loads by a register, and stores.
const LOAD: u8 = 1;
const STORES: [u8; 2] = [2, 3];

/// Section and offset of a function.
type FunctionKey = (usize, u64);

#[derive(Default)]
struct Function {
    name: String,
    /// Bytes of stack that it uses itself.
    stack: u32,
    calls: Vec<FunctionKey>,
}

/// All functions of an object.
fn functions(bytes: &[u8]) -> BTreeMap<FunctionKey, Function> {
    let file = ElfFile64::<Endianness>::parse(bytes).expect("an ELF file");
    let mut functions = BTreeMap::new();
    for symbol in file.symbols().filter(|symbol| symbol.kind() == SymbolKind::Text) {
        let Some(index) = symbol.section_index().filter(|_| symbol.size() > 0) else { continue };
        let section = file.section_by_index(index).expect("a section");
        let mut targets = HashMap::new();
        for (offset, relocation) in section.relocations() {
            if let RelocationTarget::Symbol(target) = relocation.target() {
                let target = file.symbol_by_index(target).expect("a symbol");
                if let Some(index) = target.section_index() {
                    targets.insert(offset, (index.0, target.address()));
                }
            }
        }
        let data = section.data().expect("readable");
        let mut function =
            Function { name: symbol.name().unwrap_or_default().to_owned(), ..Function::default() };
        let mut at = symbol.address();
        while at < symbol.address() + symbol.size() {
            let code = &data[at as usize..];
            let (source, destination) = (code[1] >> 4, code[1] & 0xf);
            let offset = i32::from(i16::from_le_bytes([code[2], code[3]]));
            let constant = i32::from_le_bytes([code[4], code[5], code[6], code[7]]);
            let used = match code[0] {
                COPY if source == FRAME && code[8] == ADD && code[9] & 0xf == destination => {
                    i32::from_le_bytes([code[12], code[13], code[14], code[15]])
                }
                kind if kind & 7 == LOAD && source == FRAME => offset,
                kind if STORES.contains(&(kind & 7)) && destination == FRAME => offset,
                _ => 0,
            };
            function.stack = function.stack.max(used.min(0).unsigned_abs());
            // A call with 1 as source is one of a function, else of a helper.
            if code[0] == CALL && source == 1 {
                let further = ((i64::from(constant) + 1) * WIDTH as i64) as u64;
                let target = match targets.get(&at) {
                    Some((section, start)) => (*section, start.wrapping_add(further)),
                    None => (index.0, at.wrapping_add(further)),
                };
                function.calls.push(target);
            }
            // A function whose address is loaded is a callback, which counts like a call.
            if code[0] == LOAD_CONSTANT
                && let Some((section, start)) = targets.get(&at)
                && file.section_by_name(".text").is_some_and(|text| text.index().0 == *section)
            {
                function.calls.push((*section, start + constant as u64));
            }
            at += if code[0] == LOAD_CONSTANT { 2 * WIDTH } else { WIDTH };
        }
        functions.insert((index.0, symbol.address()), function);
    }
    functions
}

/// The deepest call chain from a function on: its bytes, and the names of its functions.
fn deepest(functions: &BTreeMap<FunctionKey, Function>, at: FunctionKey) -> (u32, String) {
    let Some(function) = functions.get(&at) else { return (UNIT, "?".to_owned()) };
    let own = function.stack.max(1).next_multiple_of(UNIT);
    let below = function.calls.iter().map(|called| deepest(functions, *called)).max();
    match below {
        Some((stack, names)) => (own + stack, format!("{} {own} > {names}", function.name)),
        None => (own, format!("{} {own}", function.name)),
    }
}

#[test]
fn every_call_chain_fits_the_stack_of_linux_6_1() {
    for bytes in [shoal_packet_tests::object(), shoal_packet_tests::xdp_object()] {
        let functions = functions(&bytes);
        assert!(functions.len() > 3, "the functions were not found");
        for at in functions.keys() {
            let (stack, chain) = deepest(&functions, *at);
            assert!(stack <= MAX_STACK, "{stack} bytes: {chain}");
        }
    }
}
