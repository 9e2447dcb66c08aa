//! Merges the values of options into a spec.

use warren_proto::v1;

/// Sets a field if its option is given.
pub(super) fn set<T>(field: &mut T, given: Option<impl Into<T>>) {
    if let Some(given) = given {
        *field = given.into();
    }
}

/// Replaces a whole list if its option is given.
pub(super) fn replace<T>(list: &mut Vec<T>, given: Vec<T>) {
    if !given.is_empty() {
        *list = given;
    }
}

/// Adds items to a list. Each takes the place of a known item with its key, so that repeating a command changes nothing.
/// Duplicates among the given items stay, for the manager to refuse.
pub(super) fn merge<T, K: PartialEq>(list: &mut Vec<T>, mut given: Vec<T>, key: impl Fn(&T) -> K) {
    for known in list.iter_mut() {
        if let Some(at) = given.iter().position(|item| key(item) == key(known)) {
            *known = given.remove(at);
        }
    }
    list.append(&mut given);
}

/// Identifies a port by its published number or else its target, like `8080/tcp` or `target=80/tcp`.
pub(crate) fn port_key(port: &v1::Port) -> String {
    let protocol = if port.protocol() == v1::Protocol::Udp { "udp" } else { "tcp" };
    match port.host_port {
        0 => format!("target={}/{protocol}", port.container_port),
        published => format!("{published}/{protocol}"),
    }
}

/// Identifies a secret or config by the variable or the file that has its value.
pub(super) fn secret_key(mount: &v1::SecretMount) -> String {
    match (mount.env.as_str(), mount.target.as_str()) {
        ("", "") => mount.source.clone(),
        ("", target) => target.to_owned(),
        (variable, _) => format!("${variable}"),
    }
}

/// Identifies a device by its path in the container.
pub(super) fn device_key(device: &v1::Device) -> String {
    if device.target.is_empty() { &device.source } else { &device.target }.clone()
}

/// Identifies a capability in any of its spellings.
pub(super) fn capability_key(name: &str) -> String {
    name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned()
}

/// Identifies a constraint, with or without spaces around its operator.
pub(super) fn constraint_key(constraint: &str) -> String {
    constraint.replace(' ', "")
}
