//! Reads the examples of a page, and compares output with them. CONTRIBUTING.md describes how they are written.

use std::sync::LazyLock;

use regex::Regex;

/// Stands for any number of lines, or for the rest of a line.
const ELLIPSIS: &str = "...";

/// Something that a page tells its reader to do or to expect.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    Save { file: &'a str, content: &'a str },
    Run { command: &'a str, shown: &'a str },
    Receive { message: &'a str },
}

pub(super) fn steps(page: &str) -> Vec<Step<'_>> {
    let parts: Vec<&str> = page.split("```").collect();
    let mut steps = Vec::new();
    for pair in parts.chunks_exact(2) {
        let introduction = pair[0].trim_end();
        let (language, content) = pair[1].split_once('\n').expect("a code block");

        if language == "console" {
            steps.extend(commands(content));
        } else if let Some((_, file)) = introduction.strip_suffix("`:").and_then(|text| text.rsplit_once("this as `")) {
            steps.push(Step::Save { file, content });
        } else if introduction.ends_with("this message:") {
            steps.push(Step::Receive { message: content });
        }
    }
    steps
}

fn commands(transcript: &str) -> impl Iterator<Item = Step<'_>> {
    let transcript = transcript.strip_prefix("$ ").unwrap_or_else(|| panic!("no prompt begins\n{transcript}"));
    transcript.split("\n$ ").map(|part| {
        let (command, shown) = part.split_once('\n').unwrap_or((part, ""));
        Step::Run { command, shown }
    })
}

/// Whether `printed` is what a page shows, except for what differs between runs.
pub(crate) fn matches(shown: &str, printed: &str) -> bool {
    lines_match(&shapes(shown), &shapes(printed))
}

fn lines_match(shown: &[String], printed: &[String]) -> bool {
    match (shown, printed) {
        ([], []) => true,
        ([line, rest @ ..], _) if line == ELLIPSIS => {
            (0..=printed.len()).any(|skipped| lines_match(rest, &printed[skipped..]))
        }
        ([line, shown @ ..], [found, printed @ ..]) => {
            let is_alike =
                line.strip_suffix(ELLIPSIS).map_or(line == found, |start| found.starts_with(start.trim_end()));
            is_alike && lines_match(shown, printed)
        }
        _ => false,
    }
}

/// Returns the lines that are not empty, without IDs, numbers with their units, and the width of columns.
fn shapes(text: &str) -> Vec<String> {
    /// Numbers that are the point of an example: ready replicas, a change, a tag, a status.
    const EXACT: &str = r"\b\d/\d\b|\b\d -> \d\b|nginx:[\d.]+|answered \d{3}";
    const ID: &str = r"\b([0-9a-f]{10}|[0-9a-z]{12}|[0-9a-z]{25,})\b";
    const QUANTITY: &str = r"(\d+([.,]\d+)*( ?([nµm]?s|min|[kKMG]?i?B)\b|[mhd])?)+";
    static TOKEN: LazyLock<Regex> = LazyLock::new(|| Regex::new(&format!("({EXACT})|{ID}|{QUANTITY}")).expect("valid"));

    let shape = |line: &str| TOKEN.replace_all(line, "<$1>").split_whitespace().collect::<Vec<_>>().join(" ");
    text.lines().map(shape).filter(|line| !line.is_empty()).collect()
}

#[test]
fn files_commands_and_messages_are_read_in_order() {
    let page = "Save this as `a.yaml`:\n\n```yaml\na: 1\n```\nOr:\n```yaml\nb: 2\n```\n\
                ```console\n$ one\n$ two\ncosts $ 5\n```\nYou get this message:\n\n```text\nhello\n```\n";
    let expected = [
        Step::Save { file: "a.yaml", content: "a: 1\n" },
        Step::Run { command: "one", shown: "" },
        Step::Run { command: "two", shown: "costs $ 5\n" },
        Step::Receive { message: "hello\n" },
    ];
    assert_eq!(steps(page), expected);
}

#[test]
fn only_ids_numbers_and_what_is_left_out_may_differ() {
    assert!(matches("1v0z2ccmmkj9  web-1  running  9s ago  980 µs", "clzrabcdefgh web-2 running 1m5s ago 1.2 ms\n"));
    assert!(matches("first\n...\nlast ...", "first\nsecond\nthird\nlast of all"));

    assert!(!matches("web-1 running", "web-1 failed"));
    assert!(!matches("web 3/3", "web 0/3"));
    assert!(!matches("first", "first\nsecond"));
    assert!(!matches("...\nlast ...", "first\nsecond"));
    assert!(!matches("", "warning"));
}
