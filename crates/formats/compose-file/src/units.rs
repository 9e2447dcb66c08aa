//! Durations and sizes, in the notations of Go and Docker.

use std::time::Duration;

const SECOND: u128 = 1_000_000_000;

/// Reads a duration such as `1m30s` or `1.5d`.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    let mut nanoseconds = 0_u128;
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let unit = match unit {
            "ns" => 1,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND,
            "m" => 60 * SECOND,
            "h" => 3_600 * SECOND,
            "d" => 86_400 * SECOND,
            "w" => 604_800 * SECOND,
            _ => return None,
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(unit)?;
        nanoseconds = nanoseconds.checked_add(scaled / 10_u128.checked_pow(fraction.len().try_into().ok()?)?)?;
        if after.is_empty() {
            return Some(Duration::from_nanos(i64::try_from(nanoseconds).ok()?.unsigned_abs()));
        }
        rest = after;
    }
}

/// Prints a duration such as `1h0m30s` or `1.5ms`.
pub(crate) fn print_duration(duration: Duration) -> String {
    let decimal = |number: u128, places: u32| {
        let (unit, width) = (10_u128.pow(places), places as usize);
        let text = format!("{}.{:0width$}", number / unit, number % unit);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    let (nanoseconds, minutes) = (duration.as_nanos(), duration.as_secs() / 60);
    let seconds = decimal(nanoseconds % (60 * SECOND), 9);
    match (nanoseconds, minutes) {
        (1..1_000, _) => format!("{nanoseconds}ns"),
        (1_000..1_000_000, _) => format!("{}\u{b5}s", decimal(nanoseconds, 3)),
        (1_000_000..SECOND, _) => format!("{}ms", decimal(nanoseconds, 6)),
        (_, 0) => format!("{seconds}s"),
        (_, 1..60) => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// Reads a size such as `512m` or `1.5 GB`. All units are powers of 1024.
pub(crate) fn parse_bytes(text: &str) -> Option<i64> {
    if let Ok(bytes) = text.parse() {
        return Some(bytes);
    }
    let (number, unit) = text.split_at(text.rfind(is_numeric)? + 1);
    let power = match unit.strip_prefix(' ').unwrap_or(unit).to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 1,
        "m" | "mb" | "mib" => 2,
        "g" | "gb" | "gib" => 3,
        "t" | "tb" | "tib" => 4,
        "p" | "pb" | "pib" => 5,
        _ => return None,
    };
    let bytes = number.parse::<f64>().ok()? * 1024_f64.powi(power);
    (0.0..i64::MAX as f64).contains(&bytes).then_some(bytes as i64)
}

fn is_numeric(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}
