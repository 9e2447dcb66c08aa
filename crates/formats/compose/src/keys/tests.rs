use std::path::Path;

use super::*;
use crate::field::Journal;

#[test]
fn the_table_has_every_key_of_the_specification() {
    let root = KeyTree::new();
    let mut missing = warren_compose_file::keys();
    assert!(missing.iter().any(|key| key == "services.*.ports.target"));
    missing.retain(|key| {
        key.split('.')
            .try_fold(&root, |tree, name| if tree.row.is_some() { Some(tree) } else { tree.child(name) })
            .is_none()
    });
    assert_eq!(missing, [""; 0]);
}

#[test]
fn a_key_that_the_translation_does_not_read_is_warned_about() {
    let text = "services: {web: {image: web, deploy: {resources: {limits: {pids: 5}}}}}";
    let project = warren_compose_file::load_text(text, Path::new("/shop")).unwrap();
    let journal = Journal::default();
    let root = Field::root(&project.root, &journal);
    root.get("services.web.image");
    audit(&root);
    let keys: Vec<_> = journal.warnings.take().into_iter().map(|warning| warning.origin.key).collect();
    assert_eq!(keys, ["services.web.deploy.resources.limits.pids"]);
}

#[test]
fn the_reference_is_up_to_date() {
    let mut page = include_str!("introduction.md.in").to_owned();
    for (prefix, rows) in SECTIONS {
        let title = prefix.strip_suffix('.').map_or_else(|| "Top level".to_owned(), |key| format!("`{key}`"));
        page += &format!("\n## {title}\n\n| key | treatment | details |\n|---|---|---|\n");
        for (keys, treatment, text) in *rows {
            let treatment = match treatment {
                Treatment::Translated | Treatment::Implicit => "translated",
                Treatment::Warned => "warning",
                Treatment::Refused => "refused",
            };
            page += &format!("| `{}` | {treatment} | {text} |\n", keys.replace(' ', "`, `"));
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/compose-keys.md");
    if std::env::var_os("WARREN_BLESS").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == page,
        "docs/reference/compose-keys.md is out of date: run `WARREN_BLESS=1 cargo xtask test --unit compose`"
    );
}
