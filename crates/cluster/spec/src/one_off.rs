//! Jobs that have a random name, and are removed after their one run.

/// Label of the container of such a job. Managers refuse those that begin with `warren.`.
pub const ONE_OFF_LABEL: &str = "io.warren.one-off";

/// Returns the name that a service or job has in metrics, qualified as its own is. `labels` are those of its container.
///
/// The random suffix of a one-off job would make a hundred new series for each run, so it is replaced by `*`. No service
/// can have such a name.
#[must_use]
pub fn metric_name<'a>(name: &str, labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let is_one_off = labels.into_iter().any(|(key, _)| key == ONE_OFF_LABEL);
    match name.rsplit_once('-') {
        // The hyphen must not be one of the stack's name.
        Some((stem, suffix)) if is_one_off && !suffix.contains('/') => format!("{stem}-*"),
        _ => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_suffix_of_a_one_off_job_is_replaced() {
        let one_off = [(&ONE_OFF_LABEL.to_owned(), &String::new())];
        assert_eq!(metric_name("my-shop/web-run-abcdef", one_off), "my-shop/web-run-*");
        assert_eq!(metric_name("my-shop/web-run-abcdef", []), "my-shop/web-run-abcdef");
        assert_eq!(metric_name("my-shop/web", one_off), "my-shop/web");
    }
}
