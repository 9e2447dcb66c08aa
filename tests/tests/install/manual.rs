//! The manual's transcripts are what Warren prints, and its pages are where its links say.

mod images;
mod reader;
pub(crate) mod transcript;

use std::{
    fs,
    path::{Path, PathBuf},
};

use reader::Reader;
use regex::Regex;

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

/// Reads a page, whose path is relative to docs/.
pub(crate) fn read(page: impl AsRef<Path>) -> String {
    fs::read_to_string(docs().join(page)).expect("readable")
}

/// Returns the paths of the manual's pages.
pub(crate) fn pages() -> Vec<PathBuf> {
    ["", "guides", "reference"].into_iter().flat_map(pages_in).collect()
}

fn pages_in(folder: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(docs().join(folder)).expect("readable").map(|entry| entry.expect("readable").path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "md")).collect()
}

/// Returns the anchors that GitHub gives to a page's headings. The first is that of its title.
fn anchors(page: &str) -> Vec<String> {
    let headings = prose(page).flat_map(str::lines).filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let words = heading.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        words.trim().to_lowercase().replace(' ', "-")
    };
    headings.map(anchor).collect()
}

/// Returns the text between a page's code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2)
}

#[test]
fn the_tutorial_prints_what_it_shows() {
    Reader::new().follow(&read("tutorial.md"));
}

/// Each guide gets a new cluster. `WARREN_GUIDE=jobs` selects one.
#[test]
fn the_guides_print_what_they_show() {
    let selected = std::env::var("WARREN_GUIDE").map(|name| docs().join(format!("guides/{name}.md")));
    let guides = selected.map_or_else(|_| pages_in("guides"), |guide| vec![guide]);

    // In a thread, so that a failure does not hide those of later guides.
    let fails = |guide: &&PathBuf| {
        let page = read(guide);
        std::thread::spawn(move || Reader::new().follow(&page)).join().is_err()
    };
    let failed: Vec<_> = guides.iter().filter(fails).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn each_guide_has_a_transcript_and_the_reference_none_that_could_go_stale() {
    let has_transcript = |page: &Path| read(page).contains("$ warren");
    for guide in pages_in("guides") {
        assert!(has_transcript(&guide), "{}", guide.display());
    }
    for page in pages_in("reference") {
        assert!(!has_transcript(&page), "{}", page.display());
    }
}

#[test]
fn each_page_is_named_as_its_title_and_is_in_the_index() {
    let index = read("README.md");
    for page in pages().into_iter().filter(|page| !page.ends_with("README.md")) {
        let name = format!("{}.md", anchors(&read(&page))[0]);
        assert!(page.ends_with(&name), "{} is not {name}", page.display());

        let link = format!("]({})", page.strip_prefix(docs()).expect("in docs/").display());
        assert!(index.contains(&link), "the index lacks {link}");
    }
}

#[test]
fn each_link_leads_to_a_file_and_a_heading() {
    let link = Regex::new(r"\]\(([^):#\s]*)#?([^):\s]*)\)").expect("valid");
    let mut broken = Vec::new();
    for page in [pages(), pages_in("adr"), pages_in("..")].concat() {
        let text = read(&page);
        for found in prose(&text).flat_map(|text| link.captures_iter(text)) {
            let (whole, [file, anchor]) = found.extract();
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let has_anchor = || anchor.is_empty() || anchors(&read(&target)).iter().any(|known| known == anchor);
            if !target.exists() || !has_anchor() {
                broken.push(format!("{}: {whole}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}
