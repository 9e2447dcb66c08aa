//! Interpolation: `$NAME`, `${NAME}`, `${NAME:-default}` and their relatives.

use crate::{
    error::{Error, Location},
    node::{Node, Value, Variables},
    reader::{MAX_DEPTH, Reader},
};

/// Looks up a variable.
pub(crate) type Lookup<'a, 'v> = &'a dyn Fn(&str) -> Option<&'v str>;

/// Interpolates all strings of a tree, but not its keys.
pub(crate) fn interpolate_tree(node: &mut Node, variables: &Variables, reader: &mut Reader) -> Result<(), Error> {
    if let Value::String(text) = &mut node.value {
        *text = interpolate(text, &|name| variables.get(name).map(String::as_str), &node.location, reader)?;
    }
    node.try_children(|child| interpolate_tree(child, variables, reader))
}

/// Replaces the variables in `text`. Their values are not interpolated again. Errors do not quote the text, which may
/// be a password.
pub(crate) fn interpolate(
    text: &str,
    lookup: Lookup<'_, '_>,
    location: &Location,
    reader: &mut Reader,
) -> Result<String, Error> {
    Interpolation { lookup, location, reader }.text(text, 0)
}

struct Interpolation<'a, 'v> {
    lookup: Lookup<'a, 'v>,
    location: &'a Location,
    reader: &'a mut Reader,
}

impl Interpolation<'_, '_> {
    fn text(&mut self, mut rest: &str, depth: usize) -> Result<String, Error> {
        if depth > MAX_DEPTH {
            return Err(self.location.error(format!("variables are nested more than {MAX_DEPTH} levels deep")));
        }
        let mut result = String::new();
        while let Some((before, after)) = rest.split_once('$') {
            result.push_str(before);
            let (name, after_name) = split_name(after);
            rest = if let Some(inside) = after.strip_prefix('{') {
                let end = closing_brace(inside).ok_or_else(|| self.invalid())?;
                result.push_str(&self.braced(&inside[..end], depth)?);
                &inside[end + 1..]
            } else if name.is_empty() {
                result.push('$');
                after.strip_prefix('$').unwrap_or(after)
            } else {
                result.push_str(&self.variable(name)?);
                after_name
            };
        }
        Ok(result + rest)
    }

    fn variable(&mut self, name: &str) -> Result<String, Error> {
        let value = (self.lookup)(name);
        if value.is_none() {
            self.reader.warn(Some(self.location), format!("the variable {name} is not set; using an empty string"));
        }
        self.reader.copy_text(value.unwrap_or_default(), self.location)
    }

    /// Evaluates what is between `${` and `}`.
    fn braced(&mut self, expression: &str, depth: usize) -> Result<String, Error> {
        let (name, operation) = match split_name(expression) {
            ("", _) => return Err(self.invalid()),
            (name, "") => return self.variable(name),
            split => split,
        };
        let after_colon = operation.strip_prefix(':');
        let is_set = (self.lookup)(name).is_some_and(|value| after_colon.is_none() || !value.is_empty());
        match (after_colon.unwrap_or(operation).split_at_checked(1), is_set) {
            (Some(("-" | "?", _)), true) => self.variable(name),
            (Some(("-", word)), false) | (Some(("+", word)), true) => self.text(word, depth + 1),
            (Some(("+", _)), false) => Ok(String::new()),
            (Some(("?", word)), false) => {
                let hint =
                    self.text(if word.is_empty() { "set it in .env or in the shell" } else { word }, depth + 1)?;
                Err(self.location.error(format!("the required variable {name} has no value: {hint}")))
            }
            _ => Err(self.invalid()),
        }
    }

    fn invalid(&self) -> Error {
        self.location.error("invalid interpolation: write `${NAME}`, `${NAME:-default}`, or `$$` for a dollar sign")
    }
}

/// Splits the name of a variable, which may be empty, from the start of `text`.
fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return ("", text);
    }
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}

/// Finds the brace that closes `${`, or else the last one of the line. Like Compose, it does not count a brace that
/// directly follows an opening one.
fn closing_brace(text: &str) -> Option<usize> {
    let (mut open, mut last, mut is_skipped) = (1_usize, None, false);
    for (index, byte) in text.bytes().enumerate().take_while(|(_, byte)| *byte != b'\n') {
        if byte == b'}' {
            last = Some(index);
        }
        match byte {
            _ if is_skipped => is_skipped = false,
            b'{' => (open, is_skipped) = (open + 1, true),
            b'}' if open == 1 => break,
            b'}' => open -= 1,
            _ => {}
        }
    }
    last
}
