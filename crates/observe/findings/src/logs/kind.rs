//! Tells what a log line is by its wording. Formats differ without end, so only what most of them share is used.

/// Parts of the words with which programs report errors.
const ERROR_WORDS: [&str; 15] = [
    "error",
    "fatal",
    "panic",
    "exception",
    "fail",
    "refused",
    "denied",
    "timeout",
    "timed out",
    "exhausted",
    "too many",
    "cannot",
    "could not",
    "unavailable",
    "no space",
];

pub(super) const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// The common statuses of success. Other numbers of three digits are more likely sizes or times.
const SUCCESSES: [&str; 11] = ["200", "201", "202", "204", "206", "301", "302", "303", "304", "307", "308"];

/// What Python, PHP and Go write around the frames of a stack trace.
const TRACE_PHRASES: [&str; 6] = [
    "Traceback (most recent call last)",
    "During handling of the above exception",
    "The above exception was the direct cause",
    "Stack trace:",
    "[running]:",
    "created by ",
];

/// How the indented lines begin that say where an error was raised: in Java, Python, Ruby and Go, or by underlining.
const LOCATIONS: [&str; 7] = ["at ", "... ", "File \"", "from ", "/", "^", "~"];

/// What a line is, the most telling first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LineKind {
    Error,
    Warning,
    /// A line of an access log with a server's error. It only repeats that requests fail.
    FailedRequest,
    Other,
    /// A part of a stack trace, other than the line with its error.
    Frame,
    /// A line of an access log with a success.
    GoodRequest,
}

impl LineKind {
    pub(super) fn of(text: &str) -> Self {
        if is_frame(text) {
            return Self::Frame;
        }
        if server_error(text).is_some() {
            return Self::FailedRequest;
        }

        // The words of a request's target are the client's, as in `GET /errors`.
        let mut has_method = false;
        let mut follows_method = false;
        let mut own_words = Vec::new();
        for word in text.split_whitespace() {
            if !follows_method {
                own_words.push(word);
            }
            follows_method = METHODS.contains(&word.trim_start_matches('"'));
            has_method |= follows_method;
        }
        let said = own_words.join(" ").to_lowercase();
        let is_success = |word: &&str| SUCCESSES.contains(&word.trim_matches(|c: char| c.is_ascii_punctuation()));

        if ERROR_WORDS.iter().any(|word| said.contains(word)) {
            Self::Error
        } else if said.contains("warn") {
            Self::Warning
        } else if has_method && own_words.iter().any(is_success) {
            Self::GoodRequest
        } else {
            Self::Other
        }
    }

    /// Whether a program says with it that something is wrong.
    pub(super) fn is_alarming(self) -> bool {
        matches!(self, Self::Error | Self::Warning | Self::FailedRequest)
    }
}

/// Returns the status in a line of an access log, if it is that of an error.
pub(super) fn server_error(text: &str) -> Option<&str> {
    let is_status = |word: &&str| word.len() == 3 && word.parse::<u16>().is_ok();
    text.split(' ').find(is_status).filter(|status| matches!(*status, "500" | "502" | "503" | "504"))
}

fn is_frame(text: &str) -> bool {
    let begins_with_digit = |rest: &str| rest.starts_with(|first: char| first.is_ascii_digit());
    // PHP numbers its frames, and Go names a function with its arguments, like `main.serve(0x1)`.
    let is_numbered = text.strip_prefix('#').is_some_and(begins_with_digit);
    let is_call = text.ends_with(')') && text.split_once('(').is_some_and(|(name, _)| is_qualified_name(name));
    let is_around_frames = TRACE_PHRASES.iter().any(|phrase| text.starts_with(phrase) || text.ends_with(phrase));
    // Other indented lines are the message of an error, as in .NET and gRPC. Python indents its source by four spaces.
    let indented = text.trim_start();
    let is_source = text.strip_prefix("    ") == Some(indented);
    let is_location = indented != text && LOCATIONS.iter().any(|start| indented.starts_with(start));
    is_source || is_location || is_numbered || is_call || is_around_frames
}

fn is_qualified_name(text: &str) -> bool {
    text.contains('.') && !text.contains([' ', ':'])
}

#[cfg(test)]
mod tests {
    use super::{LineKind::*, *};

    #[test]
    fn lines_of_common_programs_are_told_apart() {
        for (text, expected) in [
            (r#"10.0.0.1 - - [04/Jan/2027:20:51:25 +0000] "GET /errors HTTP/1.1" 200 145 "-" "curl""#, GoodRequest),
            ("[pid: 7] 10.0.0.1 GET /lists/ => generated 9 bytes in 5 msecs (HTTP/1.1 302) 4 headers", GoodRequest),
            ("router: completed GET /team/site for 10.0.0.1:43826, 200 OK in 5.0ms", GoodRequest),
            (r#"10.0.0.1 - - [04/Jan/2027:20:51:25 +0000] "GET /lists/ HTTP/1.1" 500 145"#, FailedRequest),
            (r#"[error] 7#7: connect() failed (111), request: "GET / HTTP/1.1", host: 200"#, Error),
            ("WARNING: [pool www] server reached pm.max_children setting (5), consider raising it", Warning),
            ("imported 200 rows", Other),
            ("redis.exceptions.ResponseError: OOM command not allowed (maxmemory)", Error),
            ("      Could not reach the stock service", Error),
            ("\tdetails = \"Exception calling application: no price list\"", Error),
            ("\tat com.example.ErrorHandler.run(ErrorHandler.java:7)", Frame),
            ("Traceback (most recent call last):", Frame),
            ("During handling of the above exception, another exception occurred:", Frame),
            ("    raise ConnectionError(error)", Frame),
            ("#6 /srv/wp-includes/class-wp-error.php(324): do_action()", Frame),
            ("net/http.(*conn).serve(0xc000110000, {0x7a1e38, 0xc00009})", Frame),
            ("goroutine 1 [running]:", Frame),
        ] {
            assert_eq!(LineKind::of(text), expected, "{text}");
        }
    }
}
