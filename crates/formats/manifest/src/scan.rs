//! Checks of a document's YAML that do not depend on its kind. They do not expand aliases, so their time is linear.

use std::collections::HashMap;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, Tag};

use crate::Invalid;

/// Maximum number of keys, values, lists and maps in a document.
const MAX_NODES: usize = 250_000;
/// How many times as large as its text a document may be when its aliases are expanded.
const MAX_EXPANSION: usize = 100;

/// Returns the events of a document, each with its line, up to the first syntax error.
fn events(text: &str) -> impl Iterator<Item = (Event<'_>, u64)> {
    Parser::new_from_str(text).map_while(Result::ok).map(|(event, span)| (event, span.start.line() as u64))
}

/// Whether a tag is like `!name`. The parser ignores these.
fn is_local(tag: &Tag) -> bool {
    tag.handle() == "!" && !tag.suffix().is_empty()
}

fn is_empty(plain: &str) -> bool {
    matches!(plain, "" | "~")
}

/// Refuses a document that is too large, or has a value that the parser would drop.
pub(crate) fn check(text: &str) -> Result<(), Invalid> {
    // A size counts one for each node and for each byte of a scalar. Nodes without an anchor have the anchor 0.
    let (mut nodes, mut size) = (0, 0);
    let (mut open, mut anchored) = (Vec::new(), HashMap::<usize, usize>::new());
    for (event, line) in events(text) {
        size += match event {
            Event::Scalar(value, ScalarStyle::Plain, _, Some(tag)) if is_local(&tag) && is_empty(&value) => {
                return Err(Invalid::in_line(line, "a value that begins with ! is a YAML tag: put it in quotes"));
            }
            Event::Scalar(value, _, anchor, _) => {
                anchored.insert(anchor, 1 + value.len());
                1 + value.len()
            }
            Event::Alias(anchor) => anchored.get(&anchor).copied().unwrap_or(1),
            Event::SequenceStart(_, anchor, _) | Event::MappingStart(_, anchor, _) => {
                open.push((anchor, size));
                1
            }
            Event::SequenceEnd | Event::MappingEnd => {
                anchored.extend(open.pop().map(|(anchor, start): (usize, usize)| (anchor, size - start)));
                continue;
            }
            _ => continue,
        };
        nodes += 1;
        if nodes > MAX_NODES {
            return Err(Invalid::in_line(line, format!("the document has more than {MAX_NODES} keys and values")));
        }
        if size > MAX_EXPANSION * text.len() {
            let why = format!("aliases expand the document to more than {MAX_EXPANSION} times its size");
            return Err(Invalid::in_line(line, why));
        }
    }
    Ok(())
}

/// Finds unquoted text that looks like YAML's syntax but is part of the value, or the reverse.
pub(crate) fn lookalikes(text: &str) -> Vec<Invalid> {
    if text.is_ascii() && !text.contains(['&', '!']) {
        return Vec::new();
    }
    let found = events(text).filter_map(|(event, line)| {
        if matches!(&event, Event::Scalar(.., Some(tag)) if is_local(tag)) {
            return Some(Invalid::in_line(line, "the word after ! is a YAML tag, not a part of the value"));
        }
        let Event::Scalar(value, ScalarStyle::Plain, anchor, _) = event else { return None };
        if anchor != 0 && is_empty(&value) {
            return Some(Invalid::in_line(
                line,
                "the value is empty, because & begins a YAML anchor: put it in quotes",
            ));
        }
        let name = match value.chars().next()? {
            '“' | '”' | '„' | '‘' | '’' => "a typographic quote".to_owned(),
            '–' | '—' => "a typographic dash".to_owned(),
            _ => value.chars().find_map(warren_input::invisible)?,
        };
        Some(Invalid::in_line(
            line,
            format!("{name} is read as text: retype it, or quote the value if that is intended"),
        ))
    });
    found.collect()
}

/// Returns the first lines with invisible characters. Each comes as an error, with the document as it looks: with plain
/// spaces up to that line.
pub(crate) fn respaced(text: &str) -> impl Iterator<Item = (Invalid, String)> {
    /// The caller parses the document again for each.
    const MOST: usize = 20;
    let visible =
        |c: char| if warren_input::invisible(c).is_some() { c.is_whitespace().then_some(' ') } else { Some(c) };
    let mut end = 0;
    let found = (1..).zip(text.split_inclusive('\n')).filter_map(move |(number, line)| {
        end += line.len();
        let name = line.chars().find_map(warren_input::invisible)?;
        let cause = Invalid::in_line(number, format!("the line has {name}: retype it with plain spaces"));
        Some((cause, text[..end].chars().filter_map(visible).chain(text[end..].chars()).collect()))
    });
    found.take(MOST)
}
