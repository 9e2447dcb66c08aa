//! Sizes in binary units.

/// Formats a number of bytes with about three digits.
pub(crate) fn bytes(bytes: u64) -> String {
    scaled(bytes as f64, &["B", "KiB", "MiB", "GiB", "TiB"], 1000.0)
}

/// Formats a reservation or a limit, for which less than a MiB does not matter.
pub(crate) fn memory(bytes: i64) -> String {
    scaled(bytes as f64 / f64::from(1 << 20), &["MiB", "GiB"], 1024.0)
}

fn scaled(mut value: f64, units: &[&str], next_unit_from: f64) -> String {
    let mut unit = 0;
    while value >= next_unit_from && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    let digits = if unit == 0 || value >= 100.0 { 0 } else { 1 };
    format!("{value:.digits$} {}", units[unit])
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
