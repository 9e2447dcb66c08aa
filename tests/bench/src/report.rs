//! The results of a section, and their forms in Markdown and JSON.

use std::{fs, io, path::Path};

use serde_json::{Value, from_value, json};

/// All that a section has measured.
#[derive(Debug, PartialEq)]
pub(crate) struct Report {
    pub(crate) tables: Vec<Table>,
    /// The cells of its row in the README: Warren's figure, and the one to compare it with. Empty if it has no row.
    pub(crate) headline: Vec<String>,
}

/// Figures as text, with their units.
#[derive(Debug, PartialEq)]
pub(crate) struct Table {
    /// Names the markers between which it is written. Tables with the same key follow each other.
    pub(crate) key: String,
    header: Vec<String>,
    rows: Vec<Vec<String>>,
}

// === impl Report ===

impl Report {
    pub(crate) fn new(tables: impl Into<Vec<Table>>) -> Self {
        Self { tables: tables.into(), headline: Vec::new() }
    }

    pub(crate) fn with_headline(self, warren: String, comparison: String) -> Self {
        Self { headline: vec![warren, comparison], ..self }
    }

    /// Writes it as JSON. ui/tests/bench.ts writes the same format.
    pub(crate) fn save(&self, file: &Path) -> io::Result<()> {
        let tables: Vec<_> = self.tables.iter().map(Table::to_json).collect();
        let report = json!({"tables": tables, "headline": self.headline});
        fs::write(file, serde_json::to_vec_pretty(&report)?)
    }

    pub(crate) fn load(file: &Path) -> io::Result<Self> {
        let report: Value = serde_json::from_slice(&fs::read(file)?)?;
        let tables: Vec<Value> = from_value(report["tables"].clone())?;
        Ok(Self {
            tables: tables.iter().map(Table::from_json).collect::<io::Result<_>>()?,
            headline: from_value(report["headline"].clone())?,
        })
    }
}

// === impl Table ===

impl Table {
    /// Creates a table without rows. The title stands above their labels.
    pub(crate) fn new(key: &str, title: &str, columns: &[&str]) -> Self {
        let mut header = vec![title.to_owned()];
        header.extend(columns.iter().copied().map(str::to_owned));
        Self { key: key.to_owned(), header, rows: Vec::new() }
    }

    /// Adds a row. Cells that are missing at its end stay empty.
    pub(crate) fn row(&mut self, label: &str, cells: impl IntoIterator<Item = String>) {
        let mut row = vec![label.to_owned()];
        row.extend(cells);
        assert!(row.len() <= self.header.len(), "{row:?} has more cells than {:?}", self.header);
        row.resize(self.header.len(), String::new());
        self.rows.push(row);
    }

    /// Returns its lines, without a line break after the last one.
    pub(crate) fn to_markdown(&self) -> String {
        let rule = "|---".repeat(self.header.len()) + "|";
        let mut lines = vec![markdown_line(&self.header), rule];
        lines.extend(self.rows.iter().map(|row| markdown_line(row)));
        lines.join("\n")
    }

    fn to_json(&self) -> Value {
        json!({"key": self.key, "header": self.header, "rows": self.rows})
    }

    fn from_json(table: &Value) -> io::Result<Self> {
        Ok(Self {
            key: from_value(table["key"].clone())?,
            header: from_value(table["header"].clone())?,
            rows: from_value(table["rows"].clone())?,
        })
    }
}

fn markdown_line(cells: &[String]) -> String {
    // An empty cell is one space wide.
    format!("| {} |", cells.join(" | ")).replace("|  ", "| ")
}

/// Formats a count as the docs do: with commas from five digits on.
pub(crate) fn count(number: f64) -> String {
    let mut digits = format!("{number:.0}");
    if number >= 9999.5 {
        for at in (1..digits.len()).rev().skip(2).step_by(3) {
            digits.insert(at, ',');
        }
    }
    digits
}

pub(crate) fn per_second(rate: f64) -> String {
    format!("{} /s", count(rate))
}

pub(crate) fn ratio(own: f64, other: f64) -> String {
    format!("{:.2}", own / other)
}

pub(crate) fn mib(size: f64) -> String {
    format!("{size:.1} MiB")
}

/// Formats milliseconds, with at least three digits.
pub(crate) fn millis(time: f64) -> String {
    if time < 10.0 {
        format!("{time:.2} ms")
    } else if time < 100.0 {
        format!("{time:.1} ms")
    } else {
        format!("{} ms", count(time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_report_loads_unchanged() {
        let mut table = Table::new("start", "one container", &["Warren", "ratio"]);
        table.row("until it runs", [millis(12.34)]);
        let report = Report::new([table]).with_headline(mib(1.0), mib(2.0));

        let file = tempfile::NamedTempFile::new().unwrap();
        report.save(file.path()).unwrap();
        assert_eq!(Report::load(file.path()).unwrap(), report);
    }

    #[test]
    fn long_counts_have_commas() {
        let counts = [0.0, 9999.0, 9999.9, 100_000.0, 1_234_567.0].map(count);
        assert_eq!(counts, ["0", "9999", "10,000", "100,000", "1,234,567"]);
    }
}
