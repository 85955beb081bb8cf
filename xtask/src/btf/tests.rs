use super::*;
use object::{File, Object as _, ObjectSection as _, ObjectSymbol as _};

/// BTF with a structure of two pointers, to `one` and to `other`. `order`: of the declarations.
fn btf(order: [&str; 2]) -> Vec<u8> {
    let strings = format!("\0{}\0{}\0context\0", order[0], order[1]);
    let at = |name: &str| strings.find(&format!("\0{name}\0")).unwrap() as u32 + 1;
    let number = |name: &str| 4 + order.iter().position(|other| *other == name).unwrap() as u32;
    let kind = |kind: u32, count: u32| kind << 24 | count;
    let types: Vec<u32> = [
        vec![at("context"), kind(kind::STRUCT, 2), 16, 0, 2, 0, 0, 3, 64],
        vec![0, kind(kind::POINTER, 0), number("one")],
        vec![0, kind(kind::POINTER, 0), number("other")],
        vec![at(order[0]), kind(kind::FORWARD, 0), 0],
        vec![at(order[1]), kind(kind::FORWARD, 0), 0],
    ]
    .concat();
    let length = 4 * types.len() as u32;
    let header = [0x1_eb9f, 24, 0, length, length, strings.len() as u32];
    let words = header.iter().chain(&types).flat_map(|word| word.to_le_bytes());
    words.chain(strings.bytes()).collect()
}

#[test]
fn the_order_of_forward_declarations_does_not_matter() {
    let (one, other) = (btf(["one", "other"]), btf(["other", "one"]));
    assert_ne!(one, other);
    let described = types(&one).unwrap();
    assert_eq!(described, types(&other).unwrap());
    assert_eq!(described, ["context 4000002 16  2 0  3 64", " 2000000 one", " 2000000 other"]);
}

#[test]
fn cut_off_types_are_an_error() {
    let whole = btf(["one", "other"]);
    for length in [0, 10, 30, whole.len() - 1] {
        assert!(types(&whole[..length]).is_err(), "{length}");
    }
}

/// Returns the global functions that take a pointer to a structure.
fn global_functions_with_structures(btf: &Btf<'_>) -> Vec<String> {
    /// `BTF_FUNC_GLOBAL`, in the place of the number of members.
    const GLOBAL: usize = 1;
    let word = |at| btf.word(at).unwrap();
    let kind_of = |at| word(at + 4) >> 24 & 0x1f;
    let count = |at| (word(at + 4) & 0xffff) as usize;
    let referred = |at| btf.types[word(at) as usize];
    let takes_structure = |function: usize| {
        let prototype = referred(function + 8).unwrap();
        let parameters =
            (0..count(prototype)).filter_map(|n| referred(prototype + TYPE + 8 * n + 4));
        let mut pointed =
            parameters.filter(|at| kind_of(*at) == kind::POINTER).filter_map(|at| referred(at + 8));
        pointed.any(|at| [kind::STRUCT, kind::FORWARD].contains(&kind_of(at)))
    };
    let types = btf.types.iter().flatten().copied();
    let global = types.filter(|at| kind_of(*at) == kind::FUNCTION && count(*at) == GLOBAL);
    global.filter(|at| takes_structure(*at)).map(|at| btf.text(word(at)).unwrap()).collect()
}

/// The verifier recognises a context among a global function's arguments by the kernel's own BTF,
/// which Raspberry Pi OS lacks.
#[test]
fn only_programs_and_static_functions_take_the_context() {
    for name in crate::object::SHIPPED {
        let bytes = std::fs::read(crate::object::built(name)).unwrap();
        let object = File::parse(&*bytes).unwrap();
        let btf = Btf::parse(object.section_by_name(".BTF").unwrap().data().unwrap()).unwrap();
        let text = object.section_by_name(".text").map(|section| section.index());
        let (functions, programs): (Vec<_>, Vec<_>) = global_functions_with_structures(&btf)
            .into_iter()
            .partition(|function| object.symbol_by_name(function).unwrap().section_index() == text);
        assert!(!programs.is_empty(), "{name}: no program was recognised");
        assert!(functions.is_empty(), "{name}: pass only numbers to {functions:?}");
    }
}
