//! The compiled eBPF programs have no instructions at which some kernels fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use object::{File, Object as _, ObjectSection as _, ObjectSymbol as _, SymbolKind};
use warren_agent_probes::OBJECT;

/// Returns where the instructions of each function are in [`OBJECT`], by its name.
pub(super) fn functions() -> BTreeMap<&'static str, Range<usize>> {
    let file = File::parse(OBJECT).expect("an ELF file");
    let mut functions = BTreeMap::new();
    for symbol in file.symbols().filter(|symbol| symbol.kind() == SymbolKind::Text) {
        let section = file.section_by_index(symbol.section_index().expect("defined")).expect("its section");
        let start = section.file_range().expect("in the file").0 + symbol.address();
        functions.insert(symbol.name().expect("text"), start as usize..(start + symbol.size()) as usize);
    }
    functions
}

/// An instruction, as far as it matters for the stack. RFC 9669 has the encoding.
enum Instruction {
    /// Reads these bytes, as offsets from the frame pointer.
    Load(Range<i16>),
    Store(Range<i16>),
    /// Jumps by this many instructions.
    Jump {
        by: i16,
        is_conditional: bool,
    },
    Exit,
    Other,
}

impl Instruction {
    fn decode(bytes: &[u8; 8]) -> Self {
        const FRAME_POINTER: u8 = 10;
        // Opcodes.
        const GOTO: u8 = 0x05;
        const CALL: u8 = 0x85;
        const EXIT: u8 = 0x95;
        // Classes, which are an opcode's lowest three bits.
        const LDX: u8 = 1;
        const ST: u8 = 2;
        const STX: u8 = 3;
        const JMP: u8 = 5;
        const JMP32: u8 = 6;

        let opcode = bytes[0];
        let destination = bytes[1] & 0xf;
        let source = bytes[1] >> 4;
        let offset = i16::from_le_bytes([bytes[2], bytes[3]]);
        let accessed = || offset..offset + [4, 2, 1, 8][usize::from(opcode >> 3 & 3)];
        match (opcode, opcode & 7) {
            (EXIT, _) => Self::Exit,
            (CALL, _) => Self::Other,
            (_, JMP | JMP32) => Self::Jump { by: offset, is_conditional: opcode != GOTO },
            (_, LDX) if source == FRAME_POINTER => Self::Load(accessed()),
            (_, ST | STX) if destination == FRAME_POINTER => Self::Store(accessed()),
            _ => Self::Other,
        }
    }
}

/// Returns the offset of the variable whose address two instructions take: `rN = r10; rN += OFFSET`.
fn address_taken(instructions: &[[u8; 8]]) -> Option<i16> {
    const MOVE_REGISTER: u8 = 0xbf;
    const ADD_CONSTANT: u8 = 0x07;
    let [[MOVE_REGISTER, registers, ..], [ADD_CONSTANT, register, _, _, low, high, ..], ..] = instructions else {
        return None;
    };
    (*registers == 0xa0 | register).then_some(i16::from_le_bytes([*low, *high]))
}

/// Returns the indexes of the instructions that read bytes of the stack which some path to them has not written.
///
/// A variable whose address is taken may be written through it. Its size is unknown, so all above it counts as written.
/// The compiler spills registers below the variables.
fn reads_of_unwritten_stack(code: &[[u8; 8]]) -> BTreeSet<usize> {
    let mut reads = BTreeSet::new();
    // For each instruction, the bytes that all paths so far have written before it.
    let mut written_before: Vec<Option<BTreeSet<i16>>> = vec![None; code.len()];
    let mut pending = BTreeMap::from([(0, BTreeSet::new())]);
    while let Some((index, mut written)) = pending.pop_first() {
        if let Some(known) = &written_before[index] {
            if known.is_subset(&written) {
                continue;
            }
            written = known & &written;
        }
        written_before[index] = Some(written.clone());

        if let Some(variable) = address_taken(&code[index..]) {
            written.extend(variable..0);
        }
        let mut successors = vec![index + 1];
        match Instruction::decode(&code[index]) {
            Instruction::Load(mut bytes) => reads.extend(bytes.any(|byte| !written.contains(&byte)).then_some(index)),
            Instruction::Store(bytes) => written.extend(bytes),
            Instruction::Jump { by, is_conditional } => {
                successors.retain(|_| is_conditional);
                successors.push((index + 1).strict_add_signed(by.into()));
            }
            Instruction::Exit => successors.clear(),
            Instruction::Other => {}
        }
        for successor in successors {
            pending.entry(successor).and_modify(|other| *other = &*other & &written).or_insert_with(|| written.clone());
        }
    }
    reads
}

/// The compiler leaves the value of a `None` unwritten, and may test the `Option` long after it has made it. The verifier
/// cannot tell that the path on which it is `None` and is used all the same is impossible. Old kernels then refuse the
/// program, and new ones may fail with a "backtracking bug". To mend it, use the value right where it is made.
#[test]
fn no_path_reads_stack_that_it_has_not_written() {
    let functions = functions();
    assert!(functions.contains_key("read_frame"), "{functions:?}");
    for (name, bytes) in functions {
        let reads = reads_of_unwritten_stack(OBJECT[bytes].as_chunks().0);
        assert!(reads.is_empty(), "{name} does, in its instructions {reads:?}");
    }
}
