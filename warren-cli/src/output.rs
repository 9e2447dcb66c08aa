//! Tables for people, JSON and YAML for programs.

pub(crate) mod plan;
pub(crate) mod progress;
pub(crate) mod size;
pub(crate) mod terminal;

pub(crate) use warren_manifest::time;

use std::{
    borrow::{Borrow, Cow},
    collections::BTreeMap,
    fmt,
    io::{self, IsTerminal as _, Write as _},
    time::{Duration, SystemTime},
};

use clap::{Args, ValueEnum};
use serde::Serialize;
use tabled::{
    builder::Builder,
    settings::{Padding, Style},
};
use warren_spec::Stack;

use crate::error::Error;

/// Output format.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable table.
    #[default]
    Table,
    /// JSON.
    Json,
    /// YAML with all fields.
    Yaml,
}

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct FormatArguments {
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) format: Format,
}

/// Returns whether a terminal interprets a character instead of showing it: control characters, and those that change
/// the text's direction.
fn controls_terminal(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escaped(text: &str, shown: impl Fn(char) -> bool) -> Cow<'_, str> {
    if text.chars().all(&shown) {
        return Cow::Borrowed(text);
    }
    let mut result = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if shown(c) { result.push(c) } else { result.extend(c.escape_default()) }
    }
    Cow::Owned(result)
}

/// Escapes untrusted text, such as names, labels and messages, to a single line without characters that control the
/// terminal.
pub(crate) fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, |c| !controls_terminal(c))
}

/// Like [`printable`], but keeps line breaks and tabs.
pub(crate) fn printable_lines(text: &str) -> Cow<'_, str> {
    escaped(text, |c| !controls_terminal(c) || c == '\n' || c == '\t')
}

/// Escapes a program's output for a terminal: keeps line breaks, tabs and colours, and escapes everything else that
/// controls the terminal.
pub(crate) fn coloured(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    let mut result = String::with_capacity(text.len());
    let mut rest = &*text;
    while let Some(c) = rest.chars().next() {
        let parameters = rest
            .strip_prefix("\u{1b}[")
            .map(|after| after.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';' || c == ':'));
        if let Some(after) = parameters.and_then(|after| after.strip_prefix('m')) {
            result.push_str(&rest[..rest.len() - after.len()]);
            rest = after;
            continue;
        }
        // Some systems end lines with a carriage return and a line feed.
        let ends_line = c == '\r' && rest.starts_with("\r\n");
        if controls_terminal(c) && c != '\n' && c != '\t' && !ends_line {
            result.extend(c.escape_default())
        } else {
            result.push(c)
        }
        rest = &rest[c.len_utf8()..];
    }
    result
}

/// Writes text, which may have several lines, and a line break to stdout. If that fails, the process exits.
pub(crate) fn line(text: fmt::Arguments<'_>) {
    write(&printable_lines(&text.to_string()));
}

/// Prints a JSON or YAML document. Control characters are only escaped on a terminal, because that changes values.
pub(crate) fn document(text: &str) {
    if io::stdout().is_terminal() { write(&printable_lines(text)) } else { write(text) }
}

fn write(text: &str) {
    let mut stdout = io::stdout().lock();
    if let Err(error) = stdout.write_all(text.as_bytes()).and_then(|()| stdout.write_all(b"\n")) {
        exit_unwritten(&error);
    }
}

/// Exits because stdout cannot be written: with code 0 if the reader closed the pipe, as `head` does, else with 1.
pub(crate) fn exit_unwritten(error: &io::Error) -> ! {
    std::process::exit(i32::from(error.kind() != io::ErrorKind::BrokenPipe))
}

/// Like `println!`, but uses [`line()`].
macro_rules! say {
    ($($text:tt)*) => { $crate::output::line(format_args!($($text)*)) };
}
pub(crate) use say;

/// Prints a warning, which may contain untrusted text, to stderr.
pub(crate) fn warn(text: &str) {
    eprintln!("warning: {}", printable(text));
}

/// Prints the warnings of a response.
pub(crate) fn warn_all(warnings: &[String]) {
    warnings.iter().for_each(|warning| warn(warning));
}

/// Shortens an id for a table.
pub(crate) fn short(id: &str) -> String {
    warren_spec::short_id(id).to_owned()
}

pub(crate) fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) {
    write(&render(header, rows).join("\n"));
}

/// Renders a table as lines.
pub(crate) fn render<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> Vec<String> {
    render_by_stack(false, header, rows.into_iter().map(|row| ("", row)))
}

/// Prints a table of objects, each with its field `stack`. That is the first column if the table has `all_stacks`.
pub(crate) fn table_by_stack<'a, const N: usize>(
    all_stacks: bool,
    header: [&str; N],
    rows: impl IntoIterator<Item = (&'a str, [String; N])>,
) {
    write(&render_by_stack(all_stacks, header, rows).join("\n"));
}

/// Renders the table of [`table_by_stack`] as lines.
pub(crate) fn render_by_stack<'a, const N: usize>(
    all_stacks: bool,
    header: [&str; N],
    rows: impl IntoIterator<Item = (&'a str, [String; N])>,
) -> Vec<String> {
    let mut builder = Builder::default();
    builder.push_record(all_stacks.then_some("STACK").into_iter().chain(header));
    for (stack, row) in rows {
        let stack = all_stacks.then(|| stack.parse::<Stack>().unwrap_or_default().to_string());
        builder.push_record(stack.iter().chain(&row).map(|cell| printable(cell)));
    }
    let mut table = builder.build();
    table.with(Style::empty()).with(Padding::new(0, 3, 0, 0));
    table.to_string().lines().map(|line| line.trim_end().to_owned()).collect()
}

/// Prints names and values, one pair per line.
pub(crate) fn fields(fields: &[(&str, String)]) {
    let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    for (name, value) in fields {
        say!("{name:width$}  {}", printable(value));
    }
}

/// Prints a value as JSON or YAML. Returns `false` without printing anything if the format is a table.
pub(crate) fn print_structured(format: Format, value: &impl Serialize) -> Result<bool, Error> {
    match format {
        Format::Table => return Ok(false),
        Format::Json => document(&serde_json::to_string_pretty(value)?),
        Format::Yaml => document(serde_saphyr::to_string(value)?.trim_end()),
    }
    Ok(true)
}

/// Like [`print_structured`], for one element of a stream: prints a line of JSON or a YAML document, which can be
/// parsed as soon as it arrives.
pub(crate) fn print_next_structured(format: Format, value: &impl Serialize) -> Result<bool, Error> {
    match format {
        Format::Table => return Ok(false),
        Format::Json => document(&serde_json::to_string(value)?),
        Format::Yaml => document(&format!("---\n{}", serde_saphyr::to_string(value)?.trim_end())),
    }
    Ok(true)
}

/// Joins the items of a list; `-` if there are none.
pub(crate) fn joined<T: Borrow<str>>(items: &[T], separator: &str) -> String {
    if items.is_empty() { "-".to_owned() } else { items.join(separator) }
}

/// Labels and the like, as `name=value, name=value`.
pub(crate) fn pairs(map: &BTreeMap<String, String>) -> String {
    map.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ")
}

fn system_time(time: &pbjson_types::Timestamp) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::new(time.seconds.unsigned_abs(), time.nanos.unsigned_abs())
}

/// Returns the time since a timestamp.
pub(crate) fn since(time: &pbjson_types::Timestamp) -> Duration {
    SystemTime::now().duration_since(system_time(time)).unwrap_or_default()
}

/// Formats the time since a timestamp, like `5m ago`.
pub(crate) fn ago(time: Option<&pbjson_types::Timestamp>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| format!("{} ago", warren_spec::coarse(since(time))))
}

/// Time left until a point in time; zero if it has passed.
pub(crate) fn left(time: Option<&pbjson_types::Timestamp>) -> Option<Duration> {
    Some(system_time(time?).duration_since(SystemTime::now()).unwrap_or_default())
}

/// Formats a duration in nanoseconds as milliseconds; 0 is unknown.
pub(crate) fn ms(nanos: u64) -> String {
    if nanos == 0 { "-".to_owned() } else { format!("{:.1} ms", nanos as f64 / 1e6) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_in_output() {
        for (said, shown) in [
            ("plain \u{e9}\u{4e16} text", "plain \u{e9}\u{4e16} text"),
            ("\u{1b}[2J\u{1b}]0;owned\u{7}", "\\u{1b}[2J\\u{1b}]0;owned\\u{7}"),
            ("a\nerror: b\r", "a\\nerror: b\\r"),
            ("\u{9b}2J\u{85}", "\\u{9b}2J\\u{85}"),
            ("user\u{202e}nimda", "user\\u{202e}nimda"),
        ] {
            assert_eq!(printable(said), shown);
        }
        assert_eq!(printable_lines("a\n\tb\u{1b}c"), "a\n\tb\\u{1b}c");
        let table = render(["NAME", "MESSAGE"], [["web".to_owned(), "x\nforged  row\u{1b}[A".to_owned()]]);
        assert_eq!(table, ["NAME   MESSAGE", "web    x\\nforged  row\\u{1b}[A"]);
    }

    #[test]
    fn only_colour_escape_sequences_are_kept() {
        for (said, shown) in [
            (&b"\x1b[1;31mred\x1b[0m\tand\r\n"[..], "\u{1b}[1;31mred\u{1b}[0m\tand\r\n"),
            (b"\x1b[38:5:1mred\x1b[m", "\u{1b}[38:5:1mred\u{1b}[m"),
            (b"50%\r60%", "50%\\r60%"),
            (b"\x1b[2J\x1b]52;c;x\x07\x1b[31", "\\u{1b}[2J\\u{1b}]52;c;x\\u{7}\\u{1b}[31"),
            (b"\xff\x9b2J", "\u{fffd}\u{fffd}2J"),
        ] {
            assert_eq!(coloured(said), shown);
        }
    }
}
