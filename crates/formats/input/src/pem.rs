//! PEM as it is after editors, mail programs and `cat`.

/// Returns PEM in the form that strict parsers expect: in ASCII, without indentation or empty lines, and with each
/// boundary on its own line.
///
/// All that matters in PEM is printable ASCII (RFC 7468). Dropping the other bytes therefore decodes UTF-16, and removes
/// byte order marks and no-break spaces, even if files in different encodings were joined.
#[must_use]
pub fn normalize_pem(bytes: &[u8]) -> Vec<u8> {
    let ascii = bytes.iter().filter(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    let text: String = ascii.copied().map(char::from).collect();
    // A file without a final line break runs into the next one.
    let text = text.replace("----------BEGIN ", "-----\n-----BEGIN ");
    let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| line.bytes().chain(*b"\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_files_are_read_however_each_was_saved() {
        let clean = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n";
        let marked = format!("\u{feff}{clean}");
        let files: [Vec<u8>; 7] = [
            clean.into(),
            clean.trim_end().into(),
            clean.replace('\n', "\r\n").into(),
            clean.replace('\n', "\r").into(),
            clean.replace('\n', " \n\n\t\u{a0}").into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.into(),
        ];
        assert_eq!(normalize_pem(&files.concat()), clean.repeat(files.len()).as_bytes());
    }
}
