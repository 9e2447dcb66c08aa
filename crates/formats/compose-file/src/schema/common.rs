//! Shapes that many keys have.

use crate::{
    convert,
    node::{Node, Value},
    shape::{Shape, leaf, list, map, record},
    short,
};

pub(super) const TEXT: Shape = leaf(convert::text);
pub(super) const SCALAR: Shape = leaf(convert::scalar);
pub(super) const BOOL: Shape = leaf(convert::boolean);
pub(super) const INTEGER: Shape = leaf(convert::integer);
pub(super) const COUNT: Shape = leaf(convert::count);
pub(super) const FLOAT: Shape = leaf(convert::float);
pub(super) const DURATION: Shape = leaf(convert::duration);
pub(super) const BYTES: Shape = leaf(convert::bytes);

pub(super) const TEXTS: Shape = list(&TEXT);
pub(super) const ONE_OR_MORE: Shape = TEXTS.short(short::single);
pub(super) const SET: Shape = TEXTS.unique(by_text);
pub(super) const OPTIONS: Shape = map(&SCALAR);
pub(super) const LABELS: Shape = map(&SCALAR.replaced()).short(short::pairs);
pub(super) const VARIABLES: Shape = map(&SCALAR.replaced().nullable()).short(short::variables);
pub(super) const COMMAND: Shape = TEXTS.short(short::command).replaced().kept().nullable().or(|| Value::Null);
pub(super) const HOSTS: Shape = list(&TEXT.short(short::host)).short(short::mapping).unique(by_text);

pub(super) const ULIMITS: Shape = map(&ULIMIT.or_scalar(convert::integer).replaced());
const ULIMIT: Shape = record(&[("hard", INTEGER.required().kept()), ("soft", INTEGER.required().kept())]);

/// A secret or config that a service uses.
pub(super) const FILE_REFERENCE: Shape = record(&[
    ("gid", TEXT),
    ("mode", leaf(convert::mode)),
    ("source", TEXT.required().kept()),
    ("target", TEXT),
    ("uid", TEXT),
])
.short(|node, _| short::only("source", node));

pub(super) const DEVICE_REQUESTS: Shape = list(&record(&[
    ("capabilities", TEXTS),
    ("count", leaf(convert::device_count)),
    ("device_ids", TEXTS),
    ("driver", TEXT),
    ("options", LABELS),
]));

pub(super) fn by_text(item: &Node) -> String {
    item.as_str().unwrap_or_default().to_owned()
}

/// Identifies `NAME=value` by its name.
pub(super) fn by_name(item: &Node) -> String {
    item.as_str().and_then(|text| text.split('=').next()).unwrap_or_default().to_owned()
}

pub(super) fn by_key(key: &str, item: &Node) -> String {
    item.get(key).map(by_text).unwrap_or_default()
}
