//! Unquoted YAML scalars, typed and printed as in Go. Containers see the result: `VERSION: 1.10` arrives as `1.1`.

use time::{Date, Month, Time};

use crate::node::Value;

/// Gives an unquoted scalar its type: that of YAML 1.2, with the numbers and timestamps of YAML 1.1, except base 60.
pub(crate) fn resolve(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => Value::Bool(true),
        "false" | "False" | "FALSE" => Value::Bool(false),
        "-0" => Value::Float(-0.0),
        _ if text.starts_with(|c| matches!(c, '0'..='9' | '+' | '-' | '.')) => {
            let number = text.replace('_', "");
            let float = || number.parse().ok().filter(|float: &f64| float.is_finite()).map(Value::Float);
            timestamp(text).or_else(|| integer(&number)).or_else(float).unwrap_or_else(|| text.into())
        }
        _ => text.into(),
    }
}

/// Prints a scalar; `None` for null and for other values.
pub(crate) fn print(value: &Value) -> Option<String> {
    match value {
        Value::String(text) | Value::Path { absolute: text, .. } => Some(text.clone()),
        Value::Bool(value) => Some(value.to_string()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(print_float(*number)),
        Value::Timestamp(text) => {
            let (date, time) = text.split_once('T')?;
            let (time, zone) = time.split_at(time.find(['Z', '+', '-'])?);
            let zone = zone.replace(':', "");
            Some(if zone == "Z" { format!("{date} {time} +0000 UTC") } else { format!("{date} {time} {zone} {zone}") })
        }
        _ => None,
    }
}

/// Returns whether `text` has decimal digits and nothing else.
pub(crate) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn integer(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, digits),
        _ => (if unsigned.starts_with('0') { 8 } else { 10 }, unsigned),
    };
    let magnitude = u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?;
    if text.starts_with('-') {
        return 0_i64.checked_sub_unsigned(magnitude).map(Value::Integer);
    }
    // No key takes a number this large, but a variable keeps all its digits.
    Some(i64::try_from(magnitude).map_or_else(|_| magnitude.to_string().into(), Value::Integer))
}

/// Reads `2024-01-31`, `2024-01-31 10:00:00.5` or `2024-01-31T10:00:00+02:00`.
fn timestamp(text: &str) -> Option<Value> {
    let (date, time, zone) = if let Some((date, rest)) = text.split_once(['T', 't']) {
        let (time, zone) = rest.split_at(rest.find(['Z', '+', '-'])?);
        (date, time, zone)
    } else {
        let (date, time) = text.split_once(' ').unwrap_or((text, "0:0:0"));
        (date, time, "Z")
    };
    let (year, date) = date.split_once('-').filter(|(year, _)| year.len() == 4 && is_digits(year))?;
    let [month, day] = fields(date, '-')?;
    let date = Date::from_calendar_date(year.parse().ok()?, Month::try_from(month).ok()?, day).ok()?;

    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let [hour, minute, second] = fields(time, ':')?;
    Time::from_hms(hour, minute, second).ok().filter(|_| is_digits(fraction))?;
    let fraction = format!(".{fraction:.9}");
    let fraction = fraction.trim_end_matches(['0', '.']);

    let offset = if zone == "Z" { [0, 0] } else { fields(zone.strip_prefix(['+', '-'])?, ':')? };
    let zone = if offset == [0, 0] { "Z" } else { zone };
    Some(Value::Timestamp(format!("{date}T{hour:02}:{minute:02}:{second:02}{fraction}{zone}")))
}

/// Reads `N` numbers of one or two digits.
fn fields<const N: usize>(text: &str, separator: char) -> Option<[u8; N]> {
    let field = |field: &str| field.parse::<u8>().ok().filter(|_| field.len() <= 2 && is_digits(field));
    text.split(separator).map(field).collect::<Option<Vec<_>>>()?.try_into().ok()
}

fn print_float(number: f64) -> String {
    match format!("{number:e}").split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => number.to_string(),
    }
}
