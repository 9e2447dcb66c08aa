//! The syntax of `.env`, `env_file` and `label_file`. Errors quote no values.

use std::collections::BTreeMap;

use crate::{
    error::{Error, Location},
    node::Node,
    reader::{NODE_BYTES, Reader, Source},
    template::{Lookup, interpolate},
};

/// The strings that files have assigned, by name.
pub(crate) type Assignments = BTreeMap<String, Node>;

/// Adds the assignments of a file. Variables in values are looked up in `outer`, then in earlier assignments. A name
/// without a value takes that of `outer`.
pub(crate) fn parse(
    source: &Source,
    outer: Lookup<'_, '_>,
    assignments: &mut Assignments,
    reader: &mut Reader,
) -> Result<(), Error> {
    let (mut rest, mut line) = (source.text.as_str(), 1);
    while !rest.is_empty() {
        let location = source.line(line);
        let start = rest.trim_start_matches(is_blank);
        let after = if start.is_empty() || start.starts_with(['#', '\n']) {
            split_line(start).1
        } else {
            let (name, after) = split_name(start, &location)?;
            if let Some(after) = after.strip_prefix(['=', ':']) {
                let lookup = |name: &str| outer(name).or_else(|| assignments.get(name)?.as_str());
                let (value, after) = split_value(after.trim_start_matches(is_blank), &lookup, &location, reader)?;
                assign(assignments, name, Some(&value), location, reader)?;
                after
            } else {
                assign(assignments, name, outer(name), location, reader)?;
                after
            }
        };
        line += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    Ok(())
}

/// Like [`parse`], for `format: raw`: all that follows `=` is the value.
pub(crate) fn parse_raw(
    source: &Source,
    outer: Lookup<'_, '_>,
    assignments: &mut Assignments,
    reader: &mut Reader,
) -> Result<(), Error> {
    for (line, number) in source.text.lines().map(str::trim_start).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = line.split_once('=').map_or((line, outer(line)), |(name, value)| (name, Some(value)));
        if name.is_empty() || name.contains([' ', '\t']) {
            return Err(source.line(number).error("expected NAME=value, without spaces in the name"));
        }
        assign(assignments, name, value, source.line(number), reader)?;
    }
    Ok(())
}

fn assign(
    assignments: &mut Assignments,
    name: &str,
    value: Option<&str>,
    location: Location,
    reader: &mut Reader,
) -> Result<(), Error> {
    if let Some(value) = value {
        reader.charge(NODE_BYTES + value.len(), &location)?;
        assignments.insert(name.to_owned(), Node::new(value.into(), location));
    }
    Ok(())
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() && c != '\n'
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

fn split_name<'a>(text: &'a str, location: &Location) -> Result<(&'a str, &'a str), Error> {
    let text = text.strip_prefix("export").filter(|after| after.starts_with(is_blank)).unwrap_or(text);
    let (name, rest) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
    let name = name.trim();
    if let Some(c) = name.chars().find(|&c| !c.is_alphanumeric() && !"_.-[]".contains(c)) {
        let character = warren_input::invisible(c).unwrap_or_else(|| format!("{c:?}"));
        return Err(location.error(format!("expected NAME=value, but the name contains {character}")));
    }
    Ok((name, rest))
}

fn split_value<'a>(
    text: &'a str,
    lookup: Lookup<'_, '_>,
    location: &Location,
    reader: &mut Reader,
) -> Result<(String, &'a str), Error> {
    let mut chars = text.chars();
    let Some(quote @ ('"' | '\'')) = chars.next() else {
        let (line, rest) = split_line(text);
        let value = line.split_once(" #").map_or(line, |(value, _)| value);
        return Ok((interpolate(value.trim_end(), lookup, location, reader)?, rest));
    };
    let mut value = String::new();
    let mut next = || chars.next().ok_or_else(|| location.error(format!("the value has no closing {quote}")));
    loop {
        match next()? {
            '\\' => match next()? {
                c if c == quote => value.push(c),
                c => value.extend(['\\', c]),
            },
            c if c == quote => break,
            c => value.push(c),
        }
    }
    if quote == '"' {
        value = interpolate(&unescape(&value), lookup, location, reader)?;
    }
    Ok((value, chars.as_str()))
}

/// Replaces the escape sequences of a double-quoted value. Unknown ones stay.
fn unescape(mut rest: &str) -> String {
    let mut result = String::new();
    while let Some((before, after)) = rest.split_once('\\') {
        result.push_str(before);
        let octal = after.strip_prefix('0').and_then(|digits| u8::from_str_radix(digits.get(..3)?, 8).ok());
        let (c, length) = match (after.chars().next(), octal) {
            (_, Some(code)) => (char::from(code), 4),
            (Some('a'), _) => ('\x07', 1),
            (Some('b'), _) => ('\x08', 1),
            (Some('f'), _) => ('\x0c', 1),
            (Some('n'), _) => ('\n', 1),
            (Some('r'), _) => ('\r', 1),
            (Some('t'), _) => ('\t', 1),
            (Some('v'), _) => ('\x0b', 1),
            (Some('\\' | '0'), _) => ('\\', 1),
            // Doubles it, for the interpolation that follows.
            (Some('$'), _) => ('$', 0),
            _ => ('\\', 0),
        };
        result.push(c);
        rest = &after[length..];
    }
    result + rest
}
