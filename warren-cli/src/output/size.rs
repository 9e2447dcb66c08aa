//! Sizes in binary units.

/// Formats a number of bytes with about three digits.
pub(crate) fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let (mut value, mut unit) = (bytes as f64, 0);
    while value >= 1000.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    let digits = if unit == 0 || value >= 100.0 { 0 } else { 1 };
    format!("{value:.digits$} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_counts_are_shown_with_binary_units() {
        let shown = [0, 999, 1000, 10 << 10, 150 << 20, 5_500_000_000].map(bytes);
        assert_eq!(shown, ["0 B", "999 B", "1.0 KiB", "10.0 KiB", "150 MiB", "5.1 GiB"]);
    }
}
