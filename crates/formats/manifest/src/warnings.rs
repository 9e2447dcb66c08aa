//! Input that is valid and used as it is, but probably not what its author meant.

use warren_proto::v1::{SecretKind, object::Spec as Object};

use crate::{
    data::as_text,
    head::Head,
    invalid::{Invalid, Source},
    scan,
};

/// Returns the warnings about a document from which `object` was parsed.
#[must_use]
pub fn warnings(source: &Source, object: &Object) -> Vec<Invalid> {
    let mut warnings = scan::lookalikes(&source.text);
    let is_annotated = |head: Head| head.metadata.annotations.is_some_and(|all| !all.is_empty());
    if source.text.contains("annotations") && Head::of(source).is_ok_and(is_annotated) {
        warnings.push(Invalid::new("metadata.annotations", "have no effect, and are not stored"));
    }
    if let Object::Secret(request) = object {
        warnings.extend(stray_bytes(request.kind(), &request.data).map(|why| Invalid::new("spec", why)));
        if is_decoded_password(&request.data) {
            let size = request.data.len();
            let why =
                format!("is base64 for {size} bytes that are not text; if it is the value itself, use stringData");
            warnings.push(Invalid::new("spec.data", why));
        }
    }
    warnings
}

/// Whether a value may come from a password that was taken for base64: it is short, needs no padding, and is not text.
fn is_decoded_password(value: &[u8]) -> bool {
    value.len() <= 48 && value.len().is_multiple_of(3) && as_text(value).is_none()
}

/// Describes what `echo`, an editor or a clipboard has added to the value of a secret or config, without quoting it.
#[must_use]
pub fn stray_bytes(kind: SecretKind, value: &[u8]) -> Option<String> {
    let found = match str::from_utf8(value) {
        Ok(text) => stray_characters(kind, text),
        Err(_) if matches!(value, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) => {
            vec!["is in UTF-16, with a byte order mark".to_owned()]
        }
        Err(_) => Vec::new(),
    };
    (!found.is_empty()).then(|| format!("the value {}; containers get it unchanged", found.join(" and ")))
}

fn stray_characters(kind: SecretKind, text: &str) -> Vec<String> {
    let name = |c: char| match c {
        '\n' if text.contains("\r\n") => Some("a carriage return and a newline (\\r\\n)".to_owned()),
        '\n' => Some("a newline (\\n)".to_owned()),
        '\r' => Some("a carriage return (\\r)".to_owned()),
        '\t' => Some("a tab".to_owned()),
        ' ' => Some("a space".to_owned()),
        _ => warren_input::invisible(c),
    };
    // White space around a password changes it; around the lines of a file it is normal.
    let is_password = kind != SecretKind::Config && !text.trim().contains('\n');
    let first = text.chars().next().filter(|c| is_password || !c.is_ascii()).and_then(name);
    let last = text.chars().next_back().filter(|_| is_password).and_then(name);
    let found = [
        first.map(|name| format!("begins with {name}")),
        last.map(|name| format!("ends with {name}")),
        (!is_password && text.contains("\r\n")).then(|| "has Windows line breaks (\\r\\n)".to_owned()),
    ];
    found.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stray_bytes_are_named() {
        for (value, named) in [
            (&b"pw\n"[..], "ends with a newline (\\n)"),
            (b"pw\r\n", "ends with a carriage return and a newline (\\r\\n)"),
            (b"\xef\xbb\xbfpw ", "begins with a byte order mark (U+FEFF) and ends with a space"),
            (b"pw\xc2\xa0", "ends with a no-break space (U+00A0)"),
            (b"\xff\xfep\0w\0", "is in UTF-16, with a byte order mark"),
            (b"A=1\r\nB=2\r\n", "has Windows line breaks (\\r\\n)"),
        ] {
            let expected = format!("the value {named}; containers get it unchanged");
            assert_eq!(stray_bytes(SecretKind::Secret, value), Some(expected));
        }
        for value in [&b"p w"[..], b"two\nlines\n", b"\x80\x01\n"] {
            assert_eq!(stray_bytes(SecretKind::Secret, value), None, "{value:?}");
        }
        assert_eq!(stray_bytes(SecretKind::Config, b"debug = true\n"), None);
    }
}
