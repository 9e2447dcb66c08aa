//! Writes the figures of a whole run into docs/reference/benchmarks.md and the README.
//!
//! Only the text between a line `<!-- bench: KEY -->` and the next line `<!-- /bench -->` changes.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use crate::{
    report::{Report, Table},
    section::Section,
};

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const END_MARKER: &str = "<!-- /bench -->";

/// The reports of the sections that succeeded, by name.
pub(crate) type Reports = BTreeMap<&'static str, Report>;
/// The text between each pair of a page's markers, by key.
type Blocks = BTreeMap<&'static str, String>;

/// Checks that the pages have the markers of these sections, and no others.
pub(crate) fn check(sections: &[Section]) -> io::Result<()> {
    render(sections, &Reports::new(), "").map(drop)
}

/// Replaces all figures. Neither page changes if the markers of one are wrong.
pub(crate) fn write(sections: &[Section], reports: &Reports, machine: &str) -> io::Result<()> {
    for (path, text) in render(sections, reports, machine)? {
        fs::write(path, text)?;
    }
    Ok(())
}

/// Returns the path and the new text of each page.
fn render(sections: &[Section], reports: &Reports, machine: &str) -> io::Result<Vec<(PathBuf, String)>> {
    let mut pages = Vec::new();
    for (name, mut blocks) in
        [("docs/reference/benchmarks.md", tables(sections, reports)), ("README.md", headlines(sections, reports))]
    {
        blocks.insert("machine", machine.to_owned());
        let path = Path::new(WORKSPACE).join(name);
        let text = fs::read_to_string(&path).and_then(|page| rewrite(&page, blocks));
        pages.push((path, text.map_err(|error| io::Error::other(format!("{name}: {error}")))?));
    }
    Ok(pages)
}

fn tables(sections: &[Section], reports: &Reports) -> Blocks {
    let mut blocks = Blocks::new();
    for section in sections {
        for &key in section.keys {
            let text = match reports.get(section.name) {
                Some(report) => {
                    let tables = report.tables.iter().filter(|table| table.key == key);
                    tables.map(Table::to_markdown).collect::<Vec<_>>().join("\n\n")
                }
                None => format!("Not measured: the section `{}` did not finish in this run.", section.name),
            };
            let earlier = blocks.insert(key, text);
            assert!(earlier.is_none(), "two sections have the key {key}");
        }
    }
    blocks
}

fn headlines(sections: &[Section], reports: &Reports) -> Blocks {
    const KEY: &str = "headlines";
    let mut table = Table::new(KEY, "", &["Warren", "for comparison"]);
    for section in sections {
        let Some(label) = section.headline else { continue };
        match reports.get(section.name) {
            Some(report) => table.row(label, report.headline.clone()),
            None => table.row(label, ["not measured".to_owned()]),
        }
    }
    Blocks::from([(KEY, table.to_markdown())])
}

/// Puts each block between its markers. Fails unless the page has exactly one pair for each block.
fn rewrite(page: &str, mut blocks: Blocks) -> io::Result<String> {
    let mut rewritten = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if line == END_MARKER {
            return Err(io::Error::other(format!("a line `{END_MARKER}` follows no opening marker")));
        }
        rewritten.push(line.to_owned());
        let Some(key) = opened_key(line) else { continue };
        let Some(block) = blocks.remove(key) else {
            return Err(io::Error::other(format!("the marker `{key}` is unknown or repeated")));
        };

        // Stops at any marker: with its own end missing, a block would replace the prose up to the next one's.
        let next_marker = lines.find(|line| *line == END_MARKER || opened_key(line).is_some());
        if next_marker != Some(END_MARKER) {
            return Err(io::Error::other(format!("the marker `{key}` is not closed by `{END_MARKER}`")));
        }
        rewritten.push(format!("\n{block}\n\n{END_MARKER}"));
    }

    match blocks.keys().next() {
        Some(key) => Err(io::Error::other(format!("the marker `<!-- bench: {key} -->` is missing"))),
        None => Ok(rewritten.join("\n") + "\n"),
    }
}

fn opened_key(line: &str) -> Option<&str> {
    line.strip_prefix("<!-- bench: ")?.strip_suffix(" -->")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str =
        "before\n<!-- bench: a -->\nold\n<!-- /bench -->\nbetween\n<!-- bench: b -->\n<!-- /bench -->\nafter\n";

    fn blocks() -> Blocks {
        Blocks::from([("a", "one".to_owned()), ("b", "two".to_owned())])
    }

    #[test]
    fn the_pages_have_the_markers_of_all_sections() {
        check(crate::SECTIONS).unwrap();
    }

    #[test]
    fn only_the_text_between_markers_is_replaced() {
        let expected = "before\n<!-- bench: a -->\n\none\n\n<!-- /bench -->\n\
                        between\n<!-- bench: b -->\n\ntwo\n\n<!-- /bench -->\nafter\n";
        assert_eq!(rewrite(PAGE, blocks()).unwrap(), expected);
        assert_eq!(rewrite(expected, blocks()).unwrap(), expected);
    }

    #[test]
    fn wrong_markers_are_refused() {
        for (right, wrong, message) in [
            ("bench: b", "bench: c", "`c` is unknown or repeated"),
            ("bench: b", "bench: a", "`a` is unknown or repeated"),
            ("<!-- /bench -->\nbetween", "between", "`a` is not closed"),
            ("<!-- /bench -->\nafter", "after", "`b` is not closed"),
            ("<!-- bench: b -->\n", "", "follows no opening marker"),
            ("<!-- bench: b -->\n<!-- /bench -->\n", "", "`<!-- bench: b -->` is missing"),
        ] {
            let error = rewrite(&PAGE.replace(right, wrong), blocks()).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn a_failed_section_is_shown_as_not_measured() {
        fn measure() -> Report {
            let mut first = Table::new("a", "first", &["time", "ratio"]);
            first.row("start", ["1 s".to_owned()]);
            let tables = [first, Table::new("b", "other", &[]), Table::new("a", "second", &[])];
            Report::new(tables).with_headline("1 s".to_owned(), "2 s".to_owned())
        }
        let sections = [
            Section { name: "good", measure, programs: &[], keys: &["a", "b"], headline: Some("start") },
            Section { name: "bad", measure, programs: &[], keys: &["c"], headline: Some("stop") },
        ];
        let reports = Reports::from([("good", measure())]);

        let written = tables(&sections, &reports);
        assert_eq!(written["a"], "| first | time | ratio |\n|---|---|---|\n| start | 1 s | |\n\n| second |\n|---|");
        assert_eq!(written["c"], "Not measured: the section `bad` did not finish in this run.");
        assert_eq!(
            headlines(&sections, &reports)["headlines"],
            "| | Warren | for comparison |\n|---|---|---|\n| start | 1 s | 2 s |\n| stop | not measured | |"
        );
    }
}
