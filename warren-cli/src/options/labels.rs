//! Changes of labels, as options.

use std::collections::BTreeMap;

/// Name of a label, and its new value; `None` removes it.
pub(crate) type Change = (String, Option<String>);

/// Parses `NAME=VALUE`, which sets a label, or `NAME-`, which removes it.
pub(crate) fn change(text: &str) -> Result<Change, String> {
    if let Some((name, value)) = text.split_once('=') {
        return Ok((name.to_owned(), Some(value.to_owned())));
    }
    let name = text.strip_suffix('-').ok_or_else(|| format!("{text:?} is neither NAME=VALUE nor NAME-"))?;
    Ok((name.to_owned(), None))
}

/// Sets and removes labels.
pub(crate) fn apply(labels: &mut BTreeMap<String, String>, changes: Vec<Change>) {
    for (name, value) in changes {
        match value {
            Some(value) => labels.insert(name, value),
            None => labels.remove(&name),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_set_and_removed() {
        let mut labels = BTreeMap::from([("tier", "front"), ("old", "1")].map(|(a, b)| (a.to_owned(), b.to_owned())));
        let changes = ["tier=back", "old-", "none-", "team=a=b-"].map(|text| change(text).expect("valid"));
        apply(&mut labels, changes.into());
        assert_eq!(crate::output::pairs(&labels), "team=a=b-, tier=back");
        assert!(change("tier").is_err());
    }
}
