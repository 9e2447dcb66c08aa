//! Undoes the escapes of URLs, of quoted strings and of HTML.
//!
//! Programs differ in which characters they escape, and in the case of hex digits. So the text is decoded, instead of
//! searching it for every possible encoding.

use std::ops::Range;

/// A text without its escapes.
pub(crate) struct Unescaped {
    pub(crate) text: Vec<u8>,
    /// Where each byte of `text` begins in the original, and at last the original's length.
    starts: Vec<usize>,
}

/// Reads the escape at the start of a text, if there is one. Returns the bytes that it stands for, and its length.
type Escape = fn(&[u8]) -> Option<(Vec<u8>, usize)>;

/// Each kind of escape, with the byte that begins it.
const KINDS: [(u8, Escape); 3] = [(b'%', percent), (b'\\', backslash), (b'&', character_reference)];

/// Returns the other texts that this one may stand for. Each kind of escape is also undone alone, because a secret may
/// contain what looks like another kind.
pub(crate) fn readings(text: &[u8]) -> Vec<Unescaped> {
    let present = KINDS.iter().filter(|(first, _)| text.contains(first));
    let mut escapes = Vec::from_iter(present.map(|(_, escape)| *escape));
    if escapes.len() > 1 {
        escapes.push(|rest| KINDS.iter().find_map(|(_, escape)| escape(rest)));
    }
    escapes.into_iter().map(|escape| Unescaped::new(text, escape)).collect()
}

impl Unescaped {
    fn new(original: &[u8], escape: Escape) -> Self {
        let mut text = Vec::with_capacity(original.len());
        let mut starts = Vec::with_capacity(original.len() + 1);
        let mut at = 0;
        while at < original.len() {
            let start = at;
            if let Some((bytes, length)) = escape(&original[at..]) {
                text.extend(bytes);
                at += length;
            } else {
                text.push(original[at]);
                at += 1;
            }
            starts.resize(text.len(), start);
        }
        starts.push(original.len());
        Self { text, starts }
    }

    /// Returns the part of the original that a part of the text has come from.
    pub(crate) fn source_of(&self, part: Range<usize>) -> Range<usize> {
        self.starts[part.start]..self.starts[part.end]
    }
}

/// Reads `%40`.
fn percent(text: &[u8]) -> Option<(Vec<u8>, usize)> {
    let byte = hex(text.strip_prefix(b"%")?.get(..2)?)?;
    Some((vec![byte as u8], 3))
}

/// Reads `\"`, `\x40` or `\u0040`, as JSON and most languages write them.
fn backslash(text: &[u8]) -> Option<(Vec<u8>, usize)> {
    let (kind, rest) = text.strip_prefix(b"\\")?.split_first()?;
    match kind {
        b'u' => Some((char::from_u32(hex(rest.get(..4)?)?)?.to_string().into_bytes(), 6)),
        b'x' => Some((vec![hex(rest.get(..2)?)? as u8], 4)),
        b'n' => Some((vec![b'\n'], 2)),
        b't' => Some((vec![b'\t'], 2)),
        _ => kind.is_ascii_punctuation().then(|| (vec![*kind], 2)),
    }
}

/// Reads `&amp;`, `&#39;` or `&#x27;`, as templates write them into an error page. Those use only the five names of XML.
fn character_reference(text: &[u8]) -> Option<(Vec<u8>, usize)> {
    /// The length of `#x10FFFF;`.
    const MAX_LENGTH: usize = 9;
    let rest = text.strip_prefix(b"&")?;
    let name = &rest[..rest.iter().take(MAX_LENGTH).position(|byte| *byte == b';')?];
    let character = match name {
        b"amp" => '&',
        b"lt" => '<',
        b"gt" => '>',
        b"quot" => '"',
        b"apos" => '\'',
        [b'#', b'x' | b'X', digits @ ..] => char::from_u32(hex(digits)?)?,
        [b'#', digits @ ..] => char::from_u32(str::from_utf8(digits).ok()?.parse().ok()?)?,
        _ => return None,
    };
    Some((character.to_string().into_bytes(), name.len() + "&;".len()))
}

fn hex(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |number, digit| Some(number * 16 + char::from(*digit).to_digit(16)?))
}
