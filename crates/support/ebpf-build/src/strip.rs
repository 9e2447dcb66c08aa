//! Removes the DWARF that is left from making BTF. Binutils' `strip` does not know BPF, and LLVM's may be missing.

const HEADER_LEN: usize = 64;
// Offsets in the header of a 64-bit ELF file.
const E_SHOFF: usize = 0x28;
const E_SHNUM: usize = 0x3c;
const E_SHSTRNDX: usize = 0x3e;
// Offsets in the header of a section, which is as long.
const SH_TYPE: usize = 0x04;
const SH_OFFSET: usize = 0x18;
const SH_SIZE: usize = 0x20;
const SHT_NOBITS: usize = 8;

/// Returns an object whose sections for debuggers are empty, so that all others keep their numbers. `None` if it is
/// not valid.
pub(crate) fn without_dwarf(object: &[u8]) -> Option<Vec<u8>> {
    let table = object.get(field(object, E_SHOFF, 8)?..)?.as_chunks::<HEADER_LEN>().0;
    let mut sections = table.get(..field(object, E_SHNUM, 2)?)?.to_vec();
    let names = content(object, sections.get(field(object, E_SHSTRNDX, 2)?)?)?;

    let mut stripped = object.get(..HEADER_LEN)?.to_vec();
    for section in sections.iter_mut().skip(1).filter(|section| field(*section, SH_TYPE, 4) != Some(SHT_NOBITS)) {
        let name = names.get(field(section, 0, 4)?..)?;
        let is_dwarf = name.strip_prefix(b".rel").unwrap_or(name).starts_with(b".debug");
        let kept = if is_dwarf { &[] } else { content(object, section)? };
        set_field(section, SH_OFFSET, stripped.len());
        set_field(section, SH_SIZE, kept.len());
        stripped.extend(kept);
        stripped.resize(stripped.len().next_multiple_of(8), 0);
    }
    let end = stripped.len();
    set_field(&mut stripped, E_SHOFF, end);
    stripped.extend(sections.as_flattened());
    Some(stripped)
}

fn content<'a>(object: &'a [u8], section: &[u8]) -> Option<&'a [u8]> {
    object.get(field(section, SH_OFFSET, 8)?..)?.get(..field(section, SH_SIZE, 8)?)
}

fn field(header: &[u8], offset: usize, len: usize) -> Option<usize> {
    Some(header.get(offset..offset + len)?.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
}

fn set_field(header: &mut [u8], offset: usize, number: usize) {
    header[offset..offset + 8].copy_from_slice(&(number as u64).to_le_bytes());
}
