//! Splits a command into words as Compose does. No shell runs, and the rules are not quite a shell's.

use crate::scalar::is_digits;

/// A command, split.
pub(crate) struct Words {
    pub(crate) words: Vec<String>,
    /// The shell operator at which the command was cut off.
    pub(crate) operator: Option<char>,
}

/// Splits a command like the key `entrypoint`.
///
/// # Errors
///
/// When it is invalid, for example because a quote is not closed.
pub fn split_command(command: &str) -> Result<Vec<String>, &'static str> {
    split(command).map(|split| split.words)
}

/// Splits a command, or says why it is invalid. `$(...)` and backticks keep their text in one word.
pub(crate) fn split(command: &str) -> Result<Words, &'static str> {
    let (mut words, mut word, mut operator) = (Vec::new(), None::<String>, None);
    // The character that ends the present quotes or `$(`.
    let mut closing = None;
    let mut in_backticks = false;
    let mut chars = command.chars();
    while let Some(mut c) = chars.next() {
        match (c, closing) {
            ('\\', _) if closing != Some('\'') => {
                c = match chars.next().ok_or("the command ends with a backslash")? {
                    'n' => '\n',
                    't' => '\t',
                    other => other,
                };
            }
            ('"' | '\'', _) if !in_backticks && closing.is_none_or(|closing| closing == c) => {
                closing = closing.xor(Some(c));
                word.get_or_insert_default();
                continue;
            }
            (')', Some(')')) => closing = None,
            ('`', None) => in_backticks = !in_backticks,
            _ if in_backticks => {}
            ('(', None) if word.as_ref().is_some_and(|word| word.ends_with('$')) => closing = Some(')'),
            ('(' | ')', None | Some(')')) => return Err("parentheses in a command must be quoted"),
            (' ' | '\t' | '\r' | '\n', None) => {
                words.extend(word.take());
                continue;
            }
            (';' | '&' | '|' | '<' | '>', None) => {
                // The number in `2>` belongs to the operator.
                word.take_if(|word| c == '>' && is_digits(word));
                operator = Some(c);
                break;
            }
            _ => {}
        }
        word.get_or_insert_default().push(c);
    }
    if closing.is_some() || in_backticks {
        return Err("a quote or parenthesis in the command is not closed");
    }
    words.extend(word);
    Ok(Words { words, operator })
}
