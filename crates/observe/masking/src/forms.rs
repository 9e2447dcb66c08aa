//! Finds credentials by their form, whatever their value.
//!
//! A hidden word can cost the reason of an outage, as in `invalid token: expired`. So where a form also occurs in
//! sentences, its value must not be a plain word.

use std::{ops::Range, sync::LazyLock};

use regex::bytes::{Regex, RegexBuilder};

/// How the names of passwords end, and those of other credentials.
const PASSWORD: &str = r"password|passwd|passphrase|requirepass|(?:\b|_)(?:pwd|pass)";
const OTHER: &str = r"secret|token|credentials?|signature|\bsig|(?:api|access|account|app|auth|encryption|license|master|private|secret)[_-]?key";

/// A value in quotes. In JSON within JSON, these have a backslash.
const QUOTED: &str = r#"\\"(.+?)\\"|"((?:[^"\\]|\\.)+)|'([^']+)"#;
/// A value without quotes. It goes on to the next space: a password may contain any separator.
const BARE: &str = r#"([^\s"'\\]\S*)"#;
/// The same with a digit.
const BARE_WITH_DIGIT: &str = r#"([^\s"']*\d[^\s"']*)"#;

/// The codes with which loggers colour names and separators.
const COLOURS: &str = r"(?:\x1b\[[\d;]*m)+";

/// Each matches a credential in one of its groups.
static FORMS: LazyLock<Vec<Regex>> = LazyLock::new(|| {
    let name = format!("(?:{PASSWORD}|{OTHER})");
    let forms = [
        // `postgres://app:PASSWORD@db`, also with an unescaped `@` or `/`. In `http://web:80/a@b`, there is a port.
        r#"://[^\s:/"']*:(\d*[^\s"'/\d][^\s"']*|[^\s"'/]+)@"#.to_owned(),
        // `https://TOKEN@example.com`
        r#"://([^\s:/"'@]{20,})@"#.to_owned(),
        // `app:PASSWORD@tcp(db)`, of Go's driver for MySQL.
        r#"\w:([^\s"']+)@(?:tcp|unix)\("#.to_owned(),
        // `password=VALUE`, `"token": "VALUE"`, `[secret] => VALUE`
        format!(r#"{name}\\?["'\]]?(?:=>?| =>? | ?:) ?(?:{QUOTED})"#),
        format!(r"{name}{COLOURS}[=:](?:{COLOURS})? ?(?:{QUOTED}|{BARE})"),
        format!(r#"{name}["'\]]?(?:=| =>? ){BARE}"#),
        format!(r#"(?:{PASSWORD})["']?: ?{BARE}"#),
        format!(r#"(?:{OTHER})["']?: ?{BARE_WITH_DIGIT}"#),
        format!(r"--[\w-]*{name} +(?:{QUOTED}|([^\s-]\S*))"),
        // Headers.
        r#"authorization\\?["']?[:=] ?\[?\\?["']?(?:(?:basic|bearer|digest|token) +)?([\w.~+/=-]{6,})"#.to_owned(),
        r"\bbearer(?: +|%20)([\w.~+/=-]+)".to_owned(),
        r#"cookie\\?["']?: ?\[?\\?["']?([^\s"'=]+=[^"'\n]*)"#.to_owned(),
        // Tokens that tell what they are: JWTs, and those of AWS, GitHub, GitLab, Slack and Stripe.
        r"(?-i)\b(eyJ[\w-]{8,}\.[\w-]{8,}\.[\w-]*|AKIA[0-9A-Z]{16}|(?:gh[opsur]_|github_pat_|glpat-|xox[abp]-|[rs]k_live_)[\w-]{16,})"
            .to_owned(),
        r"hooks\.slack\.com/services/([\w/]+)".to_owned(),
    ];
    forms.iter().map(|form| compile(form)).collect()
});

/// Values that are no credentials, as in MySQL's `(using password: YES)` and in `missing Bearer token`.
static HARMLESS: LazyLock<Regex> = LazyLock::new(|| {
    compile(r"^(?:yes|no|true|false|on|off|null|nil|none|[01]|token|auth|authentication|scheme|realm=?|\(hidden\))\W*$")
});

fn compile(pattern: &str) -> Regex {
    // The patterns are constants, and the tests use each.
    RegexBuilder::new(pattern).unicode(false).case_insensitive(true).build().expect("a valid pattern")
}

/// Returns where a text has credentials. The ranges may overlap.
pub(crate) fn credentials_in(text: &[u8]) -> Vec<Range<usize>> {
    let matches = FORMS.iter().flat_map(|form| form.captures_iter(text));
    let values = matches.filter_map(|groups| groups.iter().skip(1).flatten().next());
    values.filter(|value| !HARMLESS.is_match(value.as_bytes())).map(|value| value.range()).collect()
}

/// Returns where a file of settings has values that look random, whatever their names. The others, like hosts, are no
/// secret, and often the reason of an outage.
pub(crate) fn random_values_in(settings: &[u8]) -> impl Iterator<Item = Range<usize>> {
    static VALUE: LazyLock<Regex> = LazyLock::new(|| compile(r#"[=:][ \t]*["']?([^\s"',/][^\s"',]{11,})"#));
    let is_random = |value: &[u8]| value.iter().any(u8::is_ascii_digit) && value.iter().any(u8::is_ascii_alphabetic);
    let values = VALUE.captures_iter(settings).filter_map(|groups| groups.get(1));
    values.filter(move |value| is_random(value.as_bytes())).map(|value| value.range())
}

/// Returns where a file of credentials has passwords that only their place marks as such.
pub(crate) fn placed_passwords_in(file: &[u8]) -> impl Iterator<Item = Range<usize>> {
    static PLACES: LazyLock<Regex> = LazyLock::new(|| {
        const PGPASS: &str = r"^(?:[^:\s]+:){4}(\S[^\r\n]*)";
        // With fewer characters, it may be the port after a host.
        const USER_AND_PASSWORD: &str = r"^[\w.@-]+:([^\s/]\S{5,})\r?$";
        const NETRC: &str = r"\bpassword[ \t]+([^\s=:]\S*)";
        compile(&format!("(?m){PGPASS}|{USER_AND_PASSWORD}|{NETRC}"))
    });
    PLACES.captures_iter(file).filter_map(|groups| groups.iter().skip(1).flatten().next()).map(|value| value.range())
}

/// Whether an environment variable is a secret as a whole. `PASSWORD_FILE` and `ALLOW_EMPTY_PASSWORD=yes` are not.
pub(crate) fn is_secret_variable(name: &str, value: &[u8]) -> bool {
    static NAME: LazyLock<Regex> =
        LazyLock::new(|| compile(&format!("(?:{PASSWORD}|{OTHER}|key_base|salt|webhook(?:_ur[il])?)$")));
    /// `STRIPE_KEY` is a credential, and `SORT_KEY=name` is not.
    const SHORTEST_KEY: usize = 16;
    let is_key = name.to_ascii_uppercase().ends_with("_KEY") && value.len() >= SHORTEST_KEY && !value.starts_with(b"/");
    // `PWD` is the working directory.
    is_key || (name != "PWD" && NAME.is_match(name.as_bytes()) && !HARMLESS.is_match(value))
}
