//! Container names, like `web-1`, short IDs, aliases and names of networks.

/// Splits a container name like `web-1` into service and slot. `None` for other names, like `web-01`, which can be a
/// service.
#[must_use]
pub fn slot(name: &str) -> Option<(&str, u32)> {
    let (service, slot) = name.rsplit_once('-')?;
    let is_plain = !slot.starts_with('0') && slot.bytes().all(|byte| byte.is_ascii_digit());
    Some((service, slot.parse().ok().filter(|_| is_plain)?))
}

/// Characters of an id that are enough to tell the objects of a cluster apart.
const SHORT_ID: usize = 12;

/// Shortens an id as in tables. A container's short id is also its hostname, unless its service has one.
#[must_use]
pub fn short_id(id: &str) -> &str {
    id.get(..SHORT_ID).unwrap_or(id)
}

/// Whether a service can have this alias: a DNS name in lower case, which may contain `_`, and is no reverse name.
#[must_use]
pub fn is_alias(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    let is_reverse = name.ends_with(".in-addr.arpa") || name.ends_with(".ip6.arpa");
    name.len() <= 253 && name.split('.').all(is_label) && !is_reverse
}

/// Whether a network can have this name: 1 to 128 letters, digits, `-`, `_` and `.`. It becomes a part of names in
/// nftables rules.
#[must_use]
pub fn is_network_name(name: &str) -> bool {
    (1..=128).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_names_are_split_into_service_and_slot() {
        assert_eq!([slot("web-1"), slot("a-b-12")], [Some(("web", 1)), Some(("a-b", 12))]);
        assert_eq!(
            [slot("web"), slot("web-"), slot("web-01"), slot("web-+1"), slot("web-0"), slot("web-x")],
            [None; 6]
        );
    }

    #[test]
    fn aliases_and_names_of_networks_are_checked() {
        let check = |name: &str| [is_alias(name), is_network_name(name)];
        for name in ["db", "my_db", "_db-", "api.example.com", "nas.home.arpa", "1"] {
            assert_eq!(check(name), [true, true], "{name}");
        }
        for name in ["DB", "db.", "a..b", "1.0.0.10.in-addr.arpa", &"x".repeat(64)] {
            assert_eq!(check(name), [false, true], "{name}");
        }
        for name in ["", "a b", "a/b", "a;b", "*.example.com", "é", &["x"; 128].join(".")] {
            assert_eq!(check(name), [false, false], "{name}");
        }
    }
}
