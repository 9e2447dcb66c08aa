//! Pagination. A page token contains the key of the previous page's last object, so objects that are added or removed
//! in between neither repeat nor hide others.

use prost::Message;
use warren_spec::Stack;

use super::Error;

const DEFAULT_SIZE: usize = 1000;
pub(super) const MAX_SIZE: usize = 10_000;

/// Size in bytes at which a page ends. By default, clients accept messages of up to 4 MiB, and the last object may be a
/// large one.
const MAX_BYTES: usize = 2 << 20;

/// Returns a key that sorts by stack, `default` first, and then by name.
pub(super) fn key(stack: &Stack, name: &str) -> String {
    // All characters of names sort after the space and before the tilde.
    if stack.is_default() { name.to_owned() } else { format!("~{stack} {name}") }
}

/// Returns the key in a page token; `None` for the first page.
pub(super) fn last_key(token: &str) -> Result<Option<&str>, Error> {
    if token.is_empty() { Ok(None) } else { token.strip_prefix("after:").map(Some).ok_or(Error::PageToken) }
}

/// Returns a page of `objects`, which must be sorted by `key`, converted with `shown`; and the token of the next page,
/// which is empty if there is none.
pub(super) fn page<T, W: Message>(
    objects: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> String,
    (size, token): (u32, &str),
    mut shown: impl FnMut(T) -> Result<W, Error>,
) -> Result<(Vec<W>, String), Error> {
    let after = last_key(token)?;
    let size = match size as usize {
        0 => DEFAULT_SIZE,
        size => size.min(MAX_SIZE),
    };
    let mut rest =
        objects.into_iter().filter(|object| after.is_none_or(|after| key(object).as_str() > after)).peekable();
    let (mut page, mut bytes, mut last) = (Vec::new(), 0, String::new());
    while page.len() < size
        && bytes < MAX_BYTES
        && let Some(object) = rest.next()
    {
        last = key(&object);
        let object = shown(object)?;
        bytes += object.encoded_len();
        page.push(object);
    }
    let next = if rest.peek().is_some() { format!("after:{last}") } else { String::new() };
    Ok((page, next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pagination_returns_every_item_once() {
        let all: Vec<String> = (0..25).map(|i| format!("{i:02}")).collect();
        let (mut seen, mut token) = (Vec::new(), String::new());
        loop {
            let (part, next) = page(all.clone(), String::clone, (10, token.as_str()), Ok).expect("a page");
            assert!(part.len() <= 10);
            seen.extend(part);
            token = next;
            if token.is_empty() {
                break;
            }
        }
        assert_eq!(seen, all);
        assert!(matches!(page(all, String::clone, (10, "nonsense"), Ok), Err(Error::PageToken)));
    }

    #[test]
    fn each_page_fits_into_one_message() {
        // Encoded as a message, a `String` is only a few bytes longer than its text.
        let all: Vec<String> = (0..80).map(|i| format!("{i:02}{}", "x".repeat(60_000))).collect();
        let (mut pages, mut seen, mut token) = (0, Vec::new(), String::new());
        loop {
            let (part, next) = page(all.clone(), String::clone, (0, token.as_str()), Ok).expect("a page");
            assert!(part.iter().map(String::len).sum::<usize>() < 4 << 20);
            (pages, token) = (pages + 1, next);
            seen.extend(part);
            if token.is_empty() {
                break;
            }
        }
        assert_eq!((pages, seen == all), (3, true));
    }
}
