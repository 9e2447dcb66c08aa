//! The short syntax of a service's `volumes`.

use crate::{
    error::Error,
    node::{Node, Value},
    paths::drive_length,
    reader::Reader,
};

/// `[SOURCE:]TARGET[:OPTIONS]`.
pub(crate) fn mount(node: &Node, reader: &mut Reader) -> Result<Option<Value>, Error> {
    let Some(text) = node.as_str() else { return Ok(None) };
    // Compose takes this for a target, even the `:` that two unset variables leave.
    if matches!(text.len(), 1 | 2) {
        return Ok(Some(node.map_here([("type", "volume".into()), ("target", text.into())])));
    }
    let (source, target, options) = match sections(text).as_deref() {
        Some(&[target]) => ("", target, ""),
        Some(&[source, target]) => (source, target, ""),
        Some(&[source, target, options]) => (source, target, options),
        _ => return Err(node.expected("[SOURCE:]TARGET[:OPTIONS]")),
    };
    let is_path = source.starts_with(['.', '/', '~']) || source.starts_with(r"\\") || drive_length(source) > 0;
    let kind = if is_path { "bind" } else { "volume" };
    let long = [("type", kind.into()), ("source", source.into()), ("target", target.into()), (kind, Value::EMPTY_MAP)];
    let mut long = node.here(node.map_here(long));
    // Of conflicting options, the last counts.
    for option in options.rsplit(',') {
        match option {
            "ro" | "rw" => long.set_default("read_only", option == "ro"),
            "nocopy" => long.add_entry("volume", "nocopy", node.here(true)),
            "z" | "Z" => long.add_entry("bind", "selinux", node.here(option)),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                long.add_entry("bind", "propagation", node.here(option));
            }
            // Hints for Docker Desktop.
            "" | "cached" | "delegated" | "consistent" => {}
            _ => reader.warn(Some(&node.location), format!("the unknown mount option `{option}` is ignored")),
        }
    }
    Ok(Some(long.value))
}

/// Splits at colons, except that of a Windows drive; `None` if a section is empty or there are more than three.
fn sections(mut rest: &str) -> Option<Vec<&str>> {
    let mut sections = Vec::new();
    while sections.len() < 3 {
        let drive = drive_length(rest);
        let end = rest[drive..].find(':').map_or(rest.len(), |colon| drive + colon);
        sections.push(&rest[..end]);
        let Some(after) = rest.get(end + 1..) else { return (!sections.contains(&"")).then_some(sections) };
        rest = after;
    }
    None
}
