//! Builds trees from YAML, with aliases and merge keys resolved.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, StrInput, Tag};

use crate::{
    error::{Error, Location},
    node::{MergeTag, Node, Value},
    reader::{MAP_BYTES, MAX_DEPTH, NODE_BYTES, Reader, Source},
    scalar,
};

/// How often [`repair`] may parse a file.
const MAX_REPAIRS: usize = 64;

/// Parses the documents of a file, except empty ones.
pub(crate) fn parse(source: &Source, reader: &mut Reader) -> Result<Vec<Node>, Error> {
    // Compose's parser descends from libyaml.
    let options = granit_parser::options! { block_scalar_eof_without_line_feed: true };
    let text = repair(source.text.clone());
    let parser = Parser::new_from_str_with_options(&text, options);
    let mut builder = Builder { parser, source, reader, anchors: BTreeMap::new() };
    let mut documents = Vec::new();
    while let Some(document) = builder.node(0)? {
        match document.value {
            Value::Null => {}
            Value::Map(_) => documents.push(document),
            _ => return Err(document.error("expected a mapping with keys such as `services`")),
        }
    }
    Ok(documents)
}

/// Rewrites what Compose accepts although YAML forbids it: `[wget, -O, -]` and `"text"#comment`. No line moves.
fn repair(mut text: String) -> String {
    for _ in 0..MAX_REPAIRS {
        let Some(error) = Parser::new_from_str(&text).find_map(Result::err) else { break };
        let (at, valid) = match (error.kind(), text.char_indices().nth(error.marker().index())) {
            (ErrorKind::PlainScalarStartsWithDashFlowIndicator, Some((at, '-'))) => (at, "'-'"),
            (ErrorKind::CommentNotSeparated, Some((at, '#'))) => (at, " #"),
            _ => break,
        };
        text.replace_range(at..=at, valid);
    }
    text
}

struct Builder<'a> {
    parser: Parser<'a, StrInput<'a>>,
    source: &'a Source,
    reader: &'a mut Reader,
    /// The complete nodes that have an anchor, and their heights, by the parser's id.
    anchors: BTreeMap<usize, (Node, usize)>,
}

impl Builder<'_> {
    /// Builds the next node; `None` at the end of its parent or of the file.
    fn node(&mut self, depth: usize) -> Result<Option<Node>, Error> {
        while let Some(next) = self.parser.next_event() {
            let (event, span) = next.map_err(|error| {
                self.source.line(error.marker().line()).error(format!("invalid YAML: {}", error.info()))
            })?;
            let location = self.source.line(span.start.line());
            check_depth(depth, &location)?;
            let (value, anchor, tag) = match event {
                Event::Scalar(text, style, anchor, tag) => {
                    let value = tagged_scalar(&text, style, tag.as_deref());
                    (value.ok_or_else(|| location.error("the value of `!!binary` is not text in Base64"))?, anchor, tag)
                }
                Event::SequenceStart(_, anchor, tag) => (self.list(depth + 1)?, anchor, tag),
                Event::MappingStart(_, anchor, tag) => (self.map(depth + 1)?, anchor, tag),
                Event::Alias(anchor) => return self.alias(anchor, depth, location).map(Some),
                Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => break,
                _ => continue,
            };
            self.reader.charge(if matches!(value, Value::Map(_)) { MAP_BYTES } else { NODE_BYTES }, &location)?;
            let node = match tag.map(|tag| tag.original()).as_deref() {
                Some("!reset") => Node { tag: Some(MergeTag::Reset), ..Node::new(Value::Null, location) },
                Some("!override") => Node { tag: Some(MergeTag::Override), ..Node::new(value, location) },
                _ => Node::new(value, location),
            };
            if anchor != 0 {
                self.anchors.insert(anchor, (self.reader.copy(&node, &node.location)?, height(&node)));
            }
            return Ok(Some(node));
        }
        Ok(None)
    }

    fn alias(&mut self, anchor: usize, depth: usize, location: Location) -> Result<Node, Error> {
        let (node, height) =
            self.anchors.get(&anchor).ok_or_else(|| location.error("an alias is inside its anchor"))?;
        check_depth(depth + height, &location)?;
        let copy = self.reader.copy(node, &location)?;
        Ok(Node { location, ..copy })
    }

    fn list(&mut self, depth: usize) -> Result<Value, Error> {
        let mut items = Vec::new();
        while let Some(item) = self.node(depth)? {
            if item.tag != Some(MergeTag::Reset) {
                items.push(item);
            }
        }
        Ok(Value::List(items))
    }

    fn map(&mut self, depth: usize) -> Result<Value, Error> {
        let mut map = BTreeMap::<String, Node>::new();
        while let Some(key) = self.node(depth)?
            && let Some(value) = self.node(depth)?
        {
            let name = key.as_str().ok_or_else(|| key.expected("a string as key"))?;
            if let Some(first) = map.insert(name.to_owned(), Node { location: key.location.clone(), ..value }) {
                return Err(key.error(format!("the key `{name}` is already defined in line {}", first.location.line)));
            }
        }
        match map.remove("<<") {
            Some(Node { value: Value::List(all), .. }) => all.into_iter().try_for_each(|one| inherit(&mut map, one))?,
            Some(one) => inherit(&mut map, one)?,
            None => {}
        }
        Ok(Value::Map(map))
    }
}

/// Adds the entries of a merge key's value that the mapping lacks.
fn inherit(map: &mut BTreeMap<String, Node>, from: Node) -> Result<(), Error> {
    let Value::Map(entries) = from.value else { return Err(from.expected("a mapping after `<<`")) };
    for (key, node) in entries {
        let tag = match map.get(&key) {
            None => node.tag,
            // `!reset` acts on earlier files, not on merge keys.
            Some(own) if own.tag == Some(MergeTag::Reset) => node.tag.or(Some(MergeTag::Override)),
            Some(_) => continue,
        };
        map.insert(key, Node { tag, ..node });
    }
    Ok(())
}

fn tagged_scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Option<Value> {
    Some(match tag.map(Tag::original).as_deref() {
        None if style == ScalarStyle::Plain => scalar::resolve(text),
        Some("!!null" | "!!bool" | "!!int" | "!!float" | "!!timestamp") => scalar::resolve(text),
        Some("!!binary") => String::from_utf8(STANDARD.decode(text.replace('\n', "")).ok()?).ok()?.into(),
        _ => text.into(),
    })
}

fn height(node: &Node) -> usize {
    node.children().map(|child| height(child) + 1).max().unwrap_or(0)
}

fn check_depth(depth: usize, location: &Location) -> Result<(), Error> {
    if depth > MAX_DEPTH {
        return Err(location.error(format!("values are nested more than {MAX_DEPTH} levels deep")));
    }
    Ok(())
}
