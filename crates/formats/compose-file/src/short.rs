//! Short syntaxes. Each function returns the long one, or `None` if the value is not in its short syntax.

mod mount;
mod port;

use std::collections::BTreeMap;

pub(crate) use mount::mount;
pub(crate) use port::port;

use crate::{
    error::{Error, Within as _},
    node::{Node, Value},
    reader::{NODE_BYTES, Reader},
    scalar, words,
};

type Expanded = Result<Option<Value>, Error>;

/// A string for a record with only this key.
pub(crate) fn only(key: &str, node: &Node) -> Expanded {
    Ok(node.as_str().map(|text| node.map_here([(key, text.into())])))
}

/// A scalar for a list with one item.
pub(crate) fn single(node: &Node, _: &mut Reader) -> Expanded {
    Ok(scalar::print(&node.value).map(|_| Value::List(vec![node.here(node.value.clone())])))
}

/// A list of `NAME=value` and `NAME`.
pub(crate) fn pairs(node: &Node, _: &mut Reader) -> Expanded {
    list_to_map(node, |_, text| Ok(split_pair(text)))
}

/// Like [`pairs`], but `NAME = value` is a mistake.
pub(crate) fn variables(node: &Node, _: &mut Reader) -> Expanded {
    list_to_map(node, |item, text| match split_pair(text) {
        (name, _) if name.ends_with(char::is_whitespace) => Err(item.error("the variable's name ends with a space")),
        pair => Ok(pair),
    })
}

/// A list of names without settings.
pub(crate) fn names(node: &Node, _: &mut Reader) -> Expanded {
    list_to_map(node, |_, name| Ok((name, Value::Null)))
}

/// A list of services that must have started.
pub(crate) fn dependencies(node: &Node, _: &mut Reader) -> Expanded {
    list_to_map(node, |item, name| Ok((name, started(item))))
}

/// Returns the settings of a dependency that `node` only names.
pub(crate) fn started(node: &Node) -> Value {
    node.map_here([("condition", "service_started".into()), ("required", true.into())])
}

/// A command as one string.
pub(crate) fn command(node: &Node, reader: &mut Reader) -> Expanded {
    let Some(text) = node.as_str() else { return Ok(None) };
    reader.charge(text.split_whitespace().count() * NODE_BYTES, &node.location)?;
    let split = words::split(text).map_err(|why| node.error(why))?;
    if let Some(operator) = split.operator {
        let program = split.words.first().map_or("", String::as_str);
        let message =
            format!("no shell runs the command `{program}`, so it ends before `{operator}`; use `sh -c '...'`");
        reader.warn(Some(&node.location), message);
    }
    Ok(Some(Value::List(split.words.into_iter().map(|word| node.here(word)).collect())))
}

/// A health check for a shell.
pub(crate) fn health_test(node: &Node, _: &mut Reader) -> Expanded {
    Ok(node.as_str().map(|text| Value::List(vec![node.here("CMD-SHELL"), node.here(text)])))
}

/// `SOURCE[:TARGET[:PERMISSIONS]]`.
pub(crate) fn device(node: &Node, _: &mut Reader) -> Expanded {
    let Some(text) = node.as_str() else { return Ok(None) };
    let (source, target, permissions) = match text.splitn(4, ':').collect::<Vec<_>>()[..] {
        [source] => (source, "", "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => return Err(node.expected("SOURCE[:TARGET[:PERMISSIONS]]")),
    };
    let target = if target.is_empty() { source } else { target };
    Ok(Some(node.map_here([("source", source.into()), ("target", target.into()), ("permissions", permissions.into())])))
}

/// `gpus: all`.
pub(crate) fn gpus(node: &Node, _: &mut Reader) -> Expanded {
    Ok((node.as_str() == Some("all")).then(|| Value::List(vec![node.here(Value::EMPTY_MAP)])))
}

/// A mapping for a list of `NAME=value` and `NAME`. A name may have a list of values.
pub(crate) fn mapping(node: &Node, reader: &mut Reader) -> Expanded {
    let Some(entries) = node.as_map() else { return Ok(None) };
    let mut items = Vec::new();
    for (name, entry) in entries {
        let values =
            if let Value::List(values) = &entry.value { values.as_slice() } else { std::slice::from_ref(entry) };
        for value in values {
            let name = reader.copy_text(name, &value.location)?;
            let text = if value.is_null() { name } else { format!("{name}={}", value.require_str().within(&name)?) };
            items.push(value.here(text));
        }
    }
    Ok(Some(Value::List(items)))
}

/// `HOST:ADDRESS` or `HOST=ADDRESS,ADDRESS`, for one `HOST=ADDRESS` each.
pub(crate) fn host(node: &Node, reader: &mut Reader) -> Expanded {
    let text = node.require_str()?;
    let (host, addresses) = (text.split_once('=').or_else(|| text.split_once(':')))
        .filter(|(host, _)| !host.is_empty() && !host.contains(':'))
        .ok_or_else(|| node.expected("HOST=ADDRESS"))?;
    let items = addresses.split(',').map(|address| {
        reader.charge(NODE_BYTES + host.len(), &node.location)?;
        Ok(node.here(format!("{host}={}", port::without_brackets(address))))
    });
    Ok(Some(Value::List(items.collect::<Result<_, Error>>()?)))
}

/// The obsolete `external: {name: NAME}` of a network, volume, secret or config.
pub(crate) fn external(node: &Node, _: &mut Reader) -> Expanded {
    let Some(external) = node.get("external").filter(|external| external.as_map().is_some()) else { return Ok(None) };
    let mut long = node.clone();
    long.insert("external", external.here(true));
    for (key, name) in external.entries().filter(|(key, _)| !key.starts_with("x-")) {
        if key != "name" {
            return Err(name.error("unknown key")).within(key).within("external");
        }
        if node.get("name").is_some_and(|own| own != name) {
            return Err(name.error("`name` and `external.name` differ: set only `name`"));
        }
        long.insert("name", name.clone());
    }
    Ok(Some(long.value))
}

fn split_pair(text: &str) -> (&str, Value) {
    text.split_once('=').map_or((text, Value::Null), |(name, value)| (name, value.into()))
}

fn list_to_map<'a>(node: &'a Node, entry: impl Fn(&Node, &'a str) -> Result<(&'a str, Value), Error>) -> Expanded {
    let items = match &node.value {
        Value::List(items) => items,
        Value::Map(_) | Value::Null => return Ok(None),
        _ => return Err(node.expected("a list or a mapping")),
    };
    let mut entries = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        let (key, value) = item.require_str().and_then(|text| entry(item, text)).within_item(index)?;
        entries.insert(key.to_owned(), item.here(value));
    }
    Ok(Some(Value::Map(entries)))
}
