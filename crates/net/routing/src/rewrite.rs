//! Translates between the paths that clients see and those that containers see.

use warren_proto::v1;

use super::{host, is_below};

/// How a rule changes the paths that it matches.
#[derive(Clone, Debug)]
pub struct Rewrite {
    /// The path for clients, and that for containers. Prefixes have no slash at their end.
    outer: String,
    inner: String,
    is_exact: bool,
}

impl Rewrite {
    /// Returns that of a rule. Without `replace_path`, it changes nothing.
    #[must_use]
    pub fn new(rule: &v1::IngressPath) -> Self {
        let (outer, inner, is_exact) = match rule.path_type() {
            _ if rule.replace_path.is_empty() => ("", "", false),
            v1::PathType::Exact => (rule.path.as_str(), rule.replace_path.as_str(), true),
            _ => (rule.path.trim_end_matches('/'), rule.replace_path.trim_end_matches('/'), false),
        };
        Self { outer: outer.to_owned(), inner: inner.to_owned(), is_exact }
    }

    /// Returns a request's path for the container, or for a redirect.
    #[must_use]
    pub fn path(&self, path: &str) -> String {
        self.replace(path, &self.outer, &self.inner).unwrap_or_else(|| path.to_owned())
    }

    /// Returns what a container must put before its paths to get those of clients; `None` if the rule does not just
    /// remove a prefix.
    #[must_use]
    pub fn stripped_prefix(&self) -> Option<&str> {
        self.outer
            .strip_suffix(self.inner.trim_end_matches('/'))
            .map(|it| it.trim_end_matches('/'))
            .filter(|it| !it.is_empty())
    }

    /// Returns a container's `Location` for the client of a request to `authority`. `None` if it is relative to the
    /// request's path, or leads to another site, or to a path that the rule does not expose.
    #[must_use]
    pub fn location(&self, location: &str, authority: &str) -> Option<String> {
        let (url, query) = location.split_at(location.find(['?', '#']).unwrap_or(location.len()));
        let (origin, path) = match ["http://", "https://", "//"].into_iter().find_map(|start| url.strip_prefix(start)) {
            Some(rest) => {
                let (named, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                let is_own = named.eq_ignore_ascii_case(authority) || named.eq_ignore_ascii_case(&host(authority));
                (url.strip_suffix(path).filter(|_| is_own)?, if path.is_empty() { "/" } else { path })
            }
            None if url.starts_with('/') => ("", url),
            None => return None,
        };
        let path = self.replace(path, &self.inner, &self.outer)?;
        // Browsers would read what follows as a host.
        let is_path = !path.starts_with("//") && !path.starts_with("/\\");
        is_path.then(|| format!("{origin}{path}{query}"))
    }

    /// Replaces `from` by `to`; `None` if the path does not match `from`.
    fn replace(&self, path: &str, from: &str, to: &str) -> Option<String> {
        let matches = if self.is_exact { path == from } else { is_below(path, from) };
        let replaced = [to, path.strip_prefix(from).filter(|_| matches)?].concat();
        Some(if replaced.is_empty() { "/".to_owned() } else { replaced })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rewrite of a rule; `=/path` is an exact one.
    fn rewrite(rule: &str, to: &str) -> Rewrite {
        let path_type = if rule.starts_with('=') { v1::PathType::Exact } else { v1::PathType::Prefix }.into();
        let (path, replace_path) = (rule.trim_start_matches('=').to_owned(), to.to_owned());
        Rewrite::new(&v1::IngressPath { path, path_type, replace_path, ..Default::default() })
    }

    #[test]
    fn path_prefixes_are_replaced_by_whole_segments() {
        for (rule, to, path, expected) in [
            ("/api", "/", "/api/v1", "/v1"),
            ("/api", "/", "/api", "/"),
            ("/api/", "/v2", "/api/x/", "/v2/x/"),
            ("/api", "/v2/", "/api", "/v2"),
            ("/api", "/v2/", "/api/", "/v2/"),
            ("/api", "/v2", "/api//x", "/v2//x"),
            ("/", "/v2", "/x", "/v2/x"),
            ("/", "/v2", "/", "/v2/"),
            ("/api", "", "/api/v1", "/api/v1"),
        ] {
            assert_eq!(rewrite(rule, to).path(path), expected, "{rule} -> {to}: {path}");
        }
    }

    #[test]
    fn the_target_of_an_exact_path_is_taken_literally() {
        for (path, to) in [("/tool", "/tool/"), ("/tool/", "/tool"), ("/dav", "/files/dav/"), ("/", "/index.html")] {
            assert_eq!(rewrite(&format!("={path}"), to).path(path), to);
        }
    }

    #[test]
    fn a_prefix_is_reported_if_it_leads_back_to_the_clients_path() {
        for (rule, to, expected) in [
            ("/app", "/", Some("/app")),
            ("/team/app", "/app/", Some("/team")),
            ("=/app/health", "/health", Some("/app")),
            ("=/app/", "/", Some("/app")),
            ("/app", "/v2", None),
            ("/app", "/app", None),
            ("/app", "", None),
            ("/", "/v2", None),
        ] {
            assert_eq!(rewrite(rule, to).stripped_prefix(), expected, "{rule} -> {to}");
        }
    }

    #[test]
    fn only_locations_that_the_rule_exposes_are_mapped_back() {
        for (rule, to, location, expected) in [
            ("/app", "/", "/docs/", Some("/app/docs/")),
            ("/app", "/", "/?next=/a#b", Some("/app/?next=/a#b")),
            ("/app", "/", "https://A.example:8443/docs/", Some("https://A.example:8443/app/docs/")),
            ("/app", "/", "//a.example?x", Some("//a.example/app/?x")),
            ("/app", "/", "https://a.example:9000/", None),
            ("/app", "/", "https://b.example/docs/", None),
            ("/app", "/", "docs/", None),
            ("/app", "/", "?page=2", None),
            ("/app", "/v2", "/v2/x", Some("/app/x")),
            ("/app", "/v2", "/v20", None),
            ("/", "/v2", "/v2", Some("/")),
            ("/", "/v2", "/v2//b.example", None),
            ("=/dav", "/files/", "/files/?a", Some("/dav?a")),
            ("=/dav", "/files/", "/files/a", None),
        ] {
            assert_eq!(rewrite(rule, to).location(location, "a.example:8443").as_deref(), expected, "{location}");
        }
    }
}
