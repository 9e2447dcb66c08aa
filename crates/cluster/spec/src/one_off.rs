//! Jobs that have a random name, and are removed after their one run.

/// Label of the container of such a job. Managers refuse those that begin with `warren.`.
pub const ONE_OFF_LABEL: &str = "io.warren.one-off";

/// Returns the name that a service or job has in metrics, qualified as its own is.
///
/// The random suffix of a one-off job would make a hundred new series for each run, so it is replaced by `*`. No service
/// can have such a name.
#[must_use]
pub fn metric_name(name: &str, is_one_off: bool) -> String {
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
        assert_eq!(metric_name("my-shop/web-run-abcdef", true), "my-shop/web-run-*");
        assert_eq!(metric_name("my-shop/web-run-abcdef", false), "my-shop/web-run-abcdef");
        assert_eq!(metric_name("my-shop/web", true), "my-shop/web");
    }
}
