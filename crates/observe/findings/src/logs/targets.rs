//! Hides what clients have put into the requests that a log line names.
//!
//! A server logs the target of a request that has failed, and that may be a link to reset a password. So its path is shown as
//! a route would be, and its query without the values.

use warren_routing::is_word;

use super::kind::METHODS;

/// The names of the fields in which structured logs have a target.
const FIELDS: [&str; 3] = ["path", "uri", "url"];

const SCHEMES: [&str; 4] = ["http://", "https://", "ws://", "wss://"];

/// Returns a line with `*` for each segment of a target that is no word, and `(hidden)` for each value of its query.
pub(super) fn without_ids(line: &str) -> String {
    let mut shown = String::with_capacity(line.len());
    let mut rest = line;
    while let Some(slash) = rest.find('/') {
        shown.push_str(&rest[..slash]);
        rest = &rest[slash..];
        if is_before_target(&shown) {
            let end = rest.find(is_delimiter).unwrap_or(rest.len());
            push_target(&rest[..end], &mut shown);
            rest = &rest[end..];
        } else {
            shown.push('/');
            rest = &rest[1..];
        }
    }
    shown + rest
}

fn is_delimiter(character: char) -> bool {
    character.is_whitespace() || matches!(character, '"' | '\'' | '<' | '>')
}

/// Whether a text ends with a method, the name of a field, or the host of a URL.
fn is_before_target(text: &str) -> bool {
    let name = text.trim_end_matches([' ', '"', '\'', ':', '=']);
    let is_field = |field: &str| {
        name.get(name.len().saturating_sub(field.len())..).is_some_and(|end| end.eq_ignore_ascii_case(field))
    };
    let is_named = name.len() < text.len()
        && (METHODS.iter().any(|method| name.ends_with(method)) || FIELDS.into_iter().any(is_field));

    let before_host = text.trim_end_matches(|character| character != '/' && !is_delimiter(character));
    is_named || SCHEMES.iter().any(|scheme| before_host.ends_with(scheme))
}

fn push_target(target: &str, shown: &mut String) {
    let (path, query) = target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)));
    for segment in path.split('/').skip(1) {
        shown.push('/');
        shown.push_str(if is_word(segment) { segment } else { "*" });
    }
    for (index, parameter) in query.into_iter().flat_map(|query| query.split('&')).enumerate() {
        shown.push(if index == 0 { '?' } else { '&' });
        if let Some((name, _)) = parameter.split_once('=').filter(|(name, _)| is_word(name)) {
            shown.push_str(name);
            shown.push('=');
        }
        shown.push_str("(hidden)");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_lose_their_ids_and_files_do_not() {
        for (line, expected) in [
            (
                r#"request: "GET /reset/ZBUuTqpVxYzUOA0N?email=ann@example.org&x9Qz HTTP/1.1", host: "a""#,
                r#"request: "GET /reset/*?email=(hidden)&(hidden) HTTP/1.1", host: "a""#,
            ),
            (r#"upstream: "http://[fd29::c]:3000/users/42/""#, r#"upstream: "http://[fd29::c]:3000/users/*/""#),
            (r#"{"request_uri":"/s/9f3a","status":500}"#, r#"{"request_uri":"/s/*","status":500}"#),
            ("level=error Path=/größe/7 took=1s", "level=error Path=/*/* took=1s"),
        ] {
            assert_eq!(without_ids(line), expected);
        }
        for line in ["2027/01/05 error in /app/v2/q.php:1", "at file:///srv/x1.js", "cannot reach http://db1:80", "é/é"]
        {
            assert_eq!(without_ids(line), line);
        }
    }
}
