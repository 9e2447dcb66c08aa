//! Finds the rule for an HTTP request. No I/O.
//!
//! The precedence is that of the Kubernetes Gateway API: of all rules that match, the one with the most specific host
//! wins, then an exact path, then the longest regular expression, then the longest prefix, then a rule with methods, then
//! the most headers, then the most query parameters, then the rule that was added first. The API leaves the place of
//! regular expressions to its implementations; most of them, like Envoy Gateway, have this order.

mod learning;
mod rewrite;
mod spelling;

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use http::{HeaderValue, Request};
use regex::bytes::{Regex, RegexBuilder};
use warren_proto::v1;

pub use learning::{RouteLearner, has_route, is_word};
pub use rewrite::Rewrite;
pub use spelling::{folded, forwarded, is_disguised};

/// Maximum size of a compiled regular expression in bytes, and of the cache of each thread that uses it.
const MAX_PATTERN: usize = 64 << 10;
const MAX_PATTERN_CACHE: usize = 256 << 10;

/// How the path of a rule is compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum PathKind {
    /// It is a prefix of whole segments: `/a` matches `/a/b`, but not `/ab`.
    #[default]
    Prefix,
    /// Only this path matches.
    Exact,
    /// It is a regular expression that matches whole paths.
    Pattern,
}

impl From<v1::PathType> for PathKind {
    fn from(wire: v1::PathType) -> Self {
        match wire {
            v1::PathType::Unspecified | v1::PathType::Prefix => Self::Prefix,
            v1::PathType::Exact => Self::Exact,
            v1::PathType::RegularExpression => Self::Pattern,
        }
    }
}

/// The requests to which a rule applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Match {
    /// `www.example.com`, or `*.example.com` for all names with one more label. Empty for all hosts.
    pub host: String,
    /// Absolute path, or a regular expression.
    pub path: String,
    /// How the path is compared.
    pub kind: PathKind,
    /// In upper case. Empty for all methods.
    pub methods: BTreeSet<String>,
    /// Values of required headers, by name in lower case.
    pub headers: BTreeMap<String, String>,
    /// Decoded values of required query parameters, by name.
    pub query: BTreeMap<String, String>,
}

impl Match {
    /// Returns what a path of an ingress matches on this host.
    #[must_use]
    pub fn new(host: &str, path: &v1::IngressPath) -> Self {
        Self {
            host: host.to_owned(),
            path: path.path.clone(),
            kind: path.path_type().into(),
            methods: path.methods.iter().cloned().collect(),
            headers: path.headers.clone(),
            query: path.query.clone(),
        }
    }

    /// Whether a request has one of the methods, and all headers and query parameters.
    fn accepts<B>(&self, request: &Request<B>) -> bool {
        let has_header = |(name, value): (&String, &String)| {
            let lines: Vec<_> = request.headers().get_all(name).iter().map(HeaderValue::as_bytes).collect();
            // RFC 9110, section 5.3, and for cookies over HTTP/2 RFC 9113, section 8.2.3.
            let separator = if name == "cookie" { "; " } else { ", " };
            !lines.is_empty() && lines.join(separator.as_bytes()) == value.as_bytes()
        };
        let has_parameter = |(name, value): (&String, &String)| {
            let mut all = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
            all.find(|(known, _)| known == name).is_some_and(|(_, known)| known == *value)
        };
        (self.methods.is_empty() || self.methods.contains(request.method().as_str()))
            && self.headers.iter().all(has_header)
            && self.query.iter().all(has_parameter)
    }

    /// Says why this rule takes precedence over another one that matches the same request; `None` if only their order
    /// decides.
    #[must_use]
    pub fn advantage_over(&self, other: &Self) -> Option<&'static str> {
        let length = |rule: &Self| rule.path.trim_end_matches('/').len();
        Some(match self.kind {
            _ if self.host != other.host => "a more specific host",
            PathKind::Exact if other.kind != PathKind::Exact => "an exact path",
            PathKind::Pattern if other.kind == PathKind::Prefix => "a regular expression",
            PathKind::Pattern if self.path.len() != other.path.len() => "a longer regular expression",
            PathKind::Prefix if length(self) != length(other) => "a longer prefix",
            _ if self.methods.is_empty() != other.methods.is_empty() => "a condition on the method",
            _ if self.headers.len() != other.headers.len() => "more conditions on headers",
            _ if self.query.len() != other.query.len() => "more conditions on the query",
            _ => return None,
        })
    }

    /// Sorts rules with the same path by precedence.
    fn rank(&self) -> (bool, Reverse<usize>, Reverse<usize>) {
        (self.methods.is_empty(), Reverse(self.headers.len()), Reverse(self.query.len()))
    }
}

/// Rules of one host, each with its value. Of rules with the same path, the first one that accepts a request wins.
#[derive(Clone, Debug)]
struct Paths<T> {
    exact: HashMap<String, Vec<(Match, T)>>,
    /// The longest first.
    patterns: Vec<(Arc<Regex>, (Match, T))>,
    /// Without a trailing slash, longest first.
    prefixes: Vec<(Match, T)>,
}

impl<T> Default for Paths<T> {
    fn default() -> Self {
        Self { exact: HashMap::new(), patterns: Vec::new(), prefixes: Vec::new() }
    }
}

impl<T> Paths<T> {
    fn find<B>(&self, path: &str, request: &Request<B>) -> Option<&T> {
        let exact = self.exact.get(path).into_iter().flatten();
        let patterns = self.patterns.iter().filter(|(pattern, _)| pattern.is_match(path.as_bytes()));
        let prefixes = self.prefixes.iter().filter(|(rule, _)| is_below(path, &rule.path));
        let mut all = exact.chain(patterns.map(|(_, rule)| rule)).chain(prefixes);
        all.find(|(rule, _)| rule.accepts(request)).map(|(_, value)| value)
    }
}

/// Compiles a regular expression for whole paths. It takes linear time, and classes like `\d` are ASCII.
///
/// # Errors
///
/// If it is invalid, or too large when compiled.
pub fn pattern(text: &str) -> Result<Regex, regex::Error> {
    let compile = |text: &str| {
        let mut builder = RegexBuilder::new(text);
        builder.unicode(false).size_limit(MAX_PATTERN).dfa_size_limit(MAX_PATTERN_CACHE).build()
    };
    // First compiled without the anchors, to reject a pattern like `a)|(?:b`, which would escape the group.
    compile(text)?;
    compile(&format!(r"\A(?:{text})\z"))
}

/// Whether a path begins with these whole segments.
fn is_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Rules with their values, by host.
#[derive(Clone, Debug)]
pub struct Router<T>(HashMap<String, Paths<T>>);

impl<T> Default for Router<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T> FromIterator<(Match, T)> for Router<T> {
    fn from_iter<I: IntoIterator<Item = (Match, T)>>(rules: I) -> Self {
        Self::new(rules, &Self::default())
    }
}

impl<T> Router<T> {
    /// Creates a router. Regular expressions that `before` has are not compiled again.
    #[must_use]
    pub fn new(rules: impl IntoIterator<Item = (Match, T)>, before: &Self) -> Self {
        let patterns = before.0.values().flat_map(|paths| &paths.patterns);
        let compiled: HashMap<_, _> = patterns.map(|(pattern, (rule, _))| (rule.path.as_str(), pattern)).collect();
        let mut hosts = HashMap::<String, Paths<T>>::with_capacity(before.0.len());
        for (mut rule, value) in rules {
            let paths = hosts.entry(rule.host.to_ascii_lowercase()).or_default();
            match rule.kind {
                PathKind::Exact => paths.exact.entry(rule.path.clone()).or_default().push((rule, value)),
                PathKind::Pattern => {
                    let known = compiled.get(rule.path.as_str()).map(|known| Arc::clone(known));
                    // Managers have validated it.
                    let pattern = known.or_else(|| pattern(&rule.path).ok().map(Arc::new));
                    paths.patterns.extend(pattern.map(|pattern| (pattern, (rule, value))));
                }
                PathKind::Prefix => {
                    let end = rule.path.trim_end_matches('/').len();
                    rule.path.truncate(end);
                    paths.prefixes.push((rule, value));
                }
            }
        }
        for paths in hosts.values_mut() {
            // Stable: of two equal rules, the first one stays first.
            paths.prefixes.sort_by_key(|(rule, _)| (Reverse(rule.path.len()), rule.rank()));
            paths.patterns.sort_by_key(|(_, (rule, _))| (Reverse(rule.path.len()), rule.rank()));
            for rules in paths.exact.values_mut() {
                rules.sort_by_key(|(rule, _)| rule.rank());
            }
        }
        Self(hosts)
    }

    /// Returns the values of all rules, in no particular order.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        let rules = self.0.values().flat_map(|paths| {
            let patterns = paths.patterns.iter().map(|(_, rule)| rule);
            paths.exact.values().flatten().chain(patterns).chain(&paths.prefixes)
        });
        rules.map(|(_, value)| value)
    }

    /// Returns the value of the rule for a request. `host` must be as [`host`] returns it, and `path` as [`normalize`]
    /// does; those of `request` are not used.
    #[must_use]
    pub fn find<B>(&self, host: &str, path: &str, request: &Request<B>) -> Option<&T> {
        by_host(host, |host| self.0.get(host)?.find(path, request))
    }
}

/// Returns the first result for a name itself, its wildcard, or all hosts.
fn by_host<R>(name: &str, find: impl Fn(&str) -> Option<R>) -> Option<R> {
    let of_wildcard = || find(&["*.", name.split_once('.')?.1].concat());
    find(name).or_else(of_wildcard).or_else(|| find(""))
}

/// Returns the most specific host that includes a name, with its value: the name itself, its wildcard, or that of all
/// hosts. `name` must be in lower case.
#[must_use]
pub fn most_specific<'a, T>(hosts: &'a HashMap<String, T>, name: &str) -> Option<(&'a String, &'a T)> {
    by_host(name, |host| hosts.get_key_value(host))
}

/// Returns the index of the target that gets a request, by the targets' weights: if their sum is N, each target gets as
/// many of any N consecutive turns as its weight, spread evenly. `None` if all weights are 0. Weights are at most a
/// million.
#[must_use]
pub fn share(weights: &[u32], turn: u64) -> Option<usize> {
    let total: u64 = weights.iter().copied().map(u64::from).sum();
    let common_divisor = |mut a: u64, mut b: u64| {
        while b > 0 {
            (a, b) = (b, a % b);
        }
        a
    };
    // A step that is coprime to the total visits every position once per cycle. A step near total / golden ratio
    // spreads consecutive requests evenly over the targets.
    let step = (total * 5 / 8..total).find(|step| common_divisor(*step, total) == 1)?;
    let (at, mut end) = (turn % total * step % total, 0);
    weights.iter().position(|weight| {
        end += u64::from(*weight);
        at < end
    })
}

/// Returns the host of a request's authority, in lower case and without its port.
#[must_use]
pub fn host(authority: &str) -> String {
    let end_of_address = authority.rfind(']').map_or(0, |at| at + 1);
    let end = authority[end_of_address..].find(':').map_or(authority.len(), |at| end_of_address + at);
    authority[..end].trim_end_matches('.').to_ascii_lowercase()
}

/// Whether an allowed origin includes the origin of a request. `https://*.example.com` includes all names that end so,
/// and `*` all origins. Both are in lower case, as browsers send them.
#[must_use]
pub fn includes_origin(allowed: &str, origin: &str) -> bool {
    let Some((scheme, domain)) = allowed.split_once("://*") else { return allowed == "*" || allowed == origin };
    let host = origin.strip_prefix(scheme).and_then(|rest| rest.strip_prefix("://"));
    let labels = host.and_then(|host| host.strip_suffix(domain));
    let is_in_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    labels.is_some_and(|labels| !labels.is_empty() && labels.bytes().all(is_in_name))
}

/// Whether this is a host name or IP address, with or without a port, as a browser sends it. It may be empty,
/// but not only a port.
#[must_use]
pub fn is_authority(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, port),
        _ => (text, ""),
    };
    let is_in_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~%".contains(&byte);
    let is_host = match host.strip_prefix('[') {
        Some(address) => address.strip_suffix(']').is_some_and(|it| it.parse::<std::net::Ipv6Addr>().is_ok()),
        None => host.bytes().all(is_in_name) && (!host.is_empty() || text.is_empty()),
    };
    is_host && (port.is_empty() || port.parse::<u16>().is_ok() && port.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Normalizes a request's path (RFC 3986, section 6.2.2), so that a rule and the server behind it see the same path:
/// decodes percent-encoded letters, digits, `-`, `.`, `_` and `~`. Returns `None` for a path that the server could
/// resolve to another one: with a segment `.` or `..`, also between encoded slashes or with parameters like `..;a`, a
/// backslash, a null byte, or a broken encoding.
#[must_use]
pub fn normalize(path: &str) -> Option<Cow<'_, str>> {
    let mut normalized = Cow::Borrowed(path);
    if path.contains('%') {
        let mut text = String::with_capacity(path.len());
        let mut rest = path;
        while let Some(at) = rest.find('%') {
            let digits = rest.get(at + 1..at + 3).filter(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()))?;
            text.push_str(&rest[..at]);
            match u8::from_str_radix(digits, 16).ok()? {
                byte if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => text.push(char::from(byte)),
                _ => text.extend(['%'].into_iter().chain(digits.to_ascii_uppercase().chars())),
            }
            rest = &rest[at + 3..];
        }
        text.push_str(rest);
        normalized = Cow::Owned(text);
    }
    let is_plain = |segment: &str| !matches!(segment.split(';').next(), Some("." | ".."));
    let has_plain_segments = if normalized.contains('%') {
        !normalized.contains("%00") && normalized.replace("%2F", "/").replace("%5C", "/").split('/').all(is_plain)
    } else {
        normalized.split('/').all(is_plain)
    };
    (normalized.starts_with('/') && !normalized.contains('\\') && has_plain_segments).then_some(normalized)
}

/// Returns a normalized path as lenient servers read it: `/admin/x` for `//admin/x`, `/admin%2Fx` and `/admin;a/x`.
/// `None` if that is the same.
#[must_use]
pub fn lenient(path: &str) -> Option<String> {
    if !path.contains("//") && !path.contains([';', '%']) {
        return None;
    }
    let decoded = path.replace("%2F", "/").replace("%5C", "/").replace("%3B", ";");
    let segments = decoded.split('/').filter_map(|segment| segment.split(';').next()).filter(|it| !it.is_empty());
    let mut lenient: String = segments.flat_map(|segment| ["/", segment]).collect();
    if lenient.is_empty() || decoded.ends_with('/') {
        lenient.push('/');
    }
    (lenient != path).then_some(lenient)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Reads a rule like `GET a.example/path?animal=whale version:one`, `=/path` for an exact path, or `~/[a-z]+` for a
    /// regular expression.
    fn rule(text: &str) -> Match {
        let (text, kind) = match text.split_at(1) {
            ("=", text) => (text, PathKind::Exact),
            ("~", text) => (text, PathKind::Pattern),
            _ => (text, PathKind::Prefix),
        };
        let mut rule = Match { kind, ..Match::default() };
        for word in text.split(' ') {
            if let Some(at) = word.find('/') {
                let (target, query) = word.split_once('?').unwrap_or((word, ""));
                (rule.host, rule.path) = (target[..at].to_owned(), target[at..].to_owned());
                rule.query = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
            } else if let Some((name, value)) = word.split_once(':') {
                rule.headers.insert(name.to_owned(), value.to_owned());
            } else {
                rule.methods.insert(word.to_owned());
            }
        }
        rule
    }

    /// Returns a request with just what a rule requires.
    fn request(rule: &Match) -> Request<()> {
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(&rule.query).finish();
        let mut request = Request::builder().method(rule.methods.first().map_or("GET", String::as_str));
        for (name, value) in &rule.headers {
            request = request.header(name, value);
        }
        request.uri(format!("/?{query}")).body(()).expect("valid")
    }

    fn router(rules: &[&'static str]) -> Router<&'static str> {
        rules.iter().map(|text| (rule(text), *text)).collect()
    }

    /// Returns the rule for a request, which is written like a rule.
    fn find(rules: &[&'static str], text: &str) -> Option<&'static str> {
        let like = rule(text);
        router(rules).find("a.example", &like.path, &request(&like)).copied()
    }

    /// Cases of the Gateway API's conformance tests httproute-path-match-order, httproute-matching and
    /// httproute-exact-path-matching.
    #[test]
    fn httproute_path_match_order() {
        let router =
            router(&["/", "/match/prefix", "/match", "=/match/exact", "=/match/exact/one", "/match/prefix/one/"]);
        for (path, expected) in [
            ("/", "/"),
            ("/match", "/match"),
            ("/match/", "/match"),
            ("/matching", "/"),
            ("/match/any", "/match"),
            ("/match/exact", "=/match/exact"),
            ("/match/exact/", "/match"),
            ("/match/exact/one", "=/match/exact/one"),
            ("/match/prefix/any", "/match/prefix"),
            ("/match/prefix/one", "/match/prefix/one/"),
            ("/match/prefix/one/any", "/match/prefix/one/"),
            ("/Match", "/"),
        ] {
            assert_eq!(router.find("a.example", path, &Request::new(())), Some(&expected), "{path}");
        }
    }

    #[test]
    fn regular_expressions_match_whole_paths() {
        let rules = ["/", "/users/7/edit", "=/users/1", r"~/users/\d+", r"~/users/\d+/(edit|view)", "~/a|/b"];
        for (path, expected) in [
            ("/users/7", r"~/users/\d+"),
            ("/users/1", "=/users/1"),
            ("/users/7/", "/"),
            ("/users/7/edit", r"~/users/\d+/(edit|view)"),
            ("/users/7/edit/x", "/users/7/edit"),
            ("/old/users/7", "/"),
            ("/b", "~/a|/b"),
            ("/ab", "/"),
            ("/a/b", "/"),
        ] {
            assert_eq!(router(&rules).find("a.example", path, &Request::new(())), Some(&expected), "{path}");
        }
        assert!(pattern("(a{99}){99}").is_err(), "its compiled form is too large");
        assert!(pattern("/a)|(?:/b").is_err(), "it would match the beginning or the end of a path");
    }

    /// Cases of httproute-hostname-intersection and httproute-matching-across-routes.
    #[test]
    fn httproute_hostname_intersection() {
        let router = router(&["very.example.com/s", "*.example.com/", "/any", "example.com/"]);
        for (host, path, expected) in [
            ("very.example.com", "/s", Some("very.example.com/s")),
            ("very.example.com", "/other", Some("*.example.com/")),
            ("other.example.com", "/s", Some("*.example.com/")),
            ("a.b.example.com", "/s", None),
            ("example.com", "/s", Some("example.com/")),
            ("example.org", "/any", Some("/any")),
            ("example.org", "/", None),
        ] {
            assert_eq!(router.find(host, path, &Request::new(())).copied(), expected, "{host}{path}");
        }
    }

    /// Cases of httproute-method-matching.
    #[test]
    fn httproute_method_matching() {
        let rules = [
            "POST /",
            "GET /",
            "GET /path1",
            "PUT / version:one",
            "POST /path2 version:two",
            "PATCH /path3",
            "DELETE /path4 version:three",
            "/path5",
            "PATCH /",
            "/ version:four",
        ];
        for (text, expected) in [
            ("POST /", Some("POST /")),
            ("GET /", Some("GET /")),
            ("HEAD /", None),
            ("GET /path1", Some("GET /path1")),
            ("PUT / version:one", Some("PUT / version:one")),
            ("POST /path2 version:two", Some("POST /path2 version:two")),
            ("PATCH /path3", Some("PATCH /path3")),
            ("DELETE /path4 version:three", Some("DELETE /path4 version:three")),
            ("PUT /", None),
            ("DELETE /path4", None),
            ("PATCH /path5", Some("/path5")),
            ("PATCH / version:four", Some("PATCH /")),
        ] {
            assert_eq!(find(&rules, text), expected, "{text}");
        }
    }

    /// Cases of httproute-header-matching.
    #[test]
    fn httproute_header_matching() {
        let rules = [
            "/ version:one",
            "/ version:two",
            "/ version:two color:orange",
            "/ color:blue",
            "/ color:green",
            "/ color:red",
            "/ color:yellow",
        ];
        for (text, expected) in [
            ("/ Version:one", Some("/ version:one")),
            ("/ Version:two", Some("/ version:two")),
            ("/ Version:two Color:orange", Some("/ version:two color:orange")),
            ("/ Version:two Color:blue", Some("/ version:two")),
            ("/ Color:orange", None),
            ("/ Some-Other-Header:one", None),
            ("/ Color:blue", Some("/ color:blue")),
            ("/ Color:green", Some("/ color:green")),
            ("/ Color:red", Some("/ color:red")),
            ("/ Color:yellow", Some("/ color:yellow")),
            ("/ Color:purple", None),
        ] {
            assert_eq!(find(&rules, text), expected, "{text}");
        }
    }

    /// Cases of httproute-query-param-matching.
    #[test]
    fn httproute_query_param_matching() {
        let rules = [
            "/?animal=whale",
            "/?animal=dolphin",
            "/?animal=dolphin&color=blue",
            "/?ANIMAL=Whale",
            "/path1?animal=whale",
            "/?animal=whale version:one",
            "/path2?animal=whale version:two",
            "/path3?animal=shark",
            "/path4?animal=kraken version:three",
            "/path5",
            "/?animal=hydra",
            "/ version:four",
        ];
        for (text, expected) in [
            ("/?animal=whale", Some("/?animal=whale")),
            ("/?animal=dolphin", Some("/?animal=dolphin")),
            ("/?animal=dolphin&color=blue", Some("/?animal=dolphin&color=blue")),
            ("/?ANIMAL=Whale", Some("/?ANIMAL=Whale")),
            ("/?animal=whale&otherparam=irrelevant", Some("/?animal=whale")),
            ("/?animal=dolphin&color=yellow", Some("/?animal=dolphin")),
            ("/?color=blue", None),
            ("/?animal=dog", None),
            ("/?animal=whaledolphin", None),
            ("/", None),
            ("/path1?animal=whale", Some("/path1?animal=whale")),
            ("/?animal=whale version:one", Some("/?animal=whale version:one")),
            ("/path2?animal=whale version:two", Some("/path2?animal=whale version:two")),
            ("/path3?animal=shark", Some("/path3?animal=shark")),
            ("/path4?animal=kraken version:three", Some("/path4?animal=kraken version:three")),
            ("/?animal=shark", None),
            ("/path4?animal=kraken", None),
            ("/path5?animal=hydra", Some("/path5")),
            ("/?animal=hydra version:four", Some("/ version:four")),
        ] {
            assert_eq!(find(&rules, text), expected, "{text}");
        }
    }

    #[test]
    fn repeated_headers_are_joined_and_the_first_query_parameter_counts() {
        let request = Request::get("/?q=%61+b&q=c").header("x-list", "a").header("X-List", "b");
        let request = request.header("cookie", "a=1").header("cookie", "b=2").body(()).expect("valid");
        let pair = |name: &str, value: &str| BTreeMap::from([(name.to_owned(), value.to_owned())]);
        for (name, value, expected) in
            [("x-list", "a, b", true), ("x-list", "a", false), ("cookie", "a=1; b=2", true), ("x-none", "", false)]
        {
            let rule = Match { headers: pair(name, value), ..Match::default() };
            assert_eq!(rule.accepts(&request), expected, "{name}: {value}");
        }
        for (value, expected) in [("a b", true), ("c", false)] {
            let rule = Match { query: pair("q", value), ..Match::default() };
            assert_eq!(rule.accepts(&request), expected, "{value}");
        }
    }

    /// The case of httproute-weight, with exact numbers.
    #[test]
    fn httproute_weight() {
        for weights in [[70, 30, 0], [3, 1, 0], [0, 0, 1], [1, 1, 1], [950, 49, 1]] {
            let mut counts = [0; 3];
            for turn in 0..weights.iter().sum::<u32>() {
                counts[share(&weights, 12345 + u64::from(turn)).expect("a target")] += 1;
            }
            assert_eq!(counts, weights);
        }
        let turns: Vec<_> = (0..100).filter_map(|turn| share(&[90, 10], turn)).collect();
        assert!(turns.windows(20).all(|turns| (1..=3).contains(&turns.iter().sum::<usize>())), "{turns:?}");
        assert_eq!(share(&[0, 0], 1), None);
    }

    #[test]
    fn hosts_are_compared_without_port_and_case() {
        for (authority, expected) in [
            ("WWW.Example.com:8080", "www.example.com"),
            ("example.com.", "example.com"),
            ("[2001:db8::1]:80", "[2001:db8::1]"),
            ("[2001:DB8::1]", "[2001:db8::1]"),
            ("", ""),
        ] {
            assert_eq!(host(authority), expected);
        }
    }

    #[test]
    fn origins_are_compared_with_scheme_and_port() {
        for (allowed, origin, expected) in [
            ("https://a.example", "https://a.example", true),
            ("https://a.example", "http://a.example", false),
            ("https://a.example", "https://a.example:8443", false),
            ("https://a.example", "https://a.example.evil", false),
            ("https://*.a.example", "https://b.a.example", true),
            ("https://*.a.example", "https://c.b.a.example", true),
            ("https://*.a.example", "https://a.example", false),
            ("https://*.a.example", "https://.a.example", false),
            ("https://*.a.example", "https://evila.example", false),
            ("https://*.a.example", "https://evil/.a.example", false),
            ("https://*.a.example", "http://b.a.example", false),
            ("https://*.a.example:8443", "https://b.a.example:8443", true),
            ("https://*.a.example:8443", "https://b.a.example", false),
            ("*", "null", true),
            ("https://a.example", "null", false),
        ] {
            assert_eq!(includes_origin(allowed, origin), expected, "{allowed} {origin}");
        }
    }

    #[test]
    fn malformed_hosts_are_rejected() {
        for right in ["a.example", "A_b.example:8080", "192.0.2.1", "[2001:db8::1]:80", "[::1]", "", "a.example."] {
            assert!(is_authority(right), "{right}");
        }
        for wrong in
            ["a b", "\"><script>", "a.example:abc", "a.example:+80", "a:b:80", "[::1", "a,b", "a/b", "::1", ":80"]
        {
            assert!(!is_authority(wrong), "{wrong}");
        }
    }

    #[test]
    fn ambiguous_paths_are_rejected() {
        for (path, expected) in [
            ("/a/b", Some("/a/b")),
            ("/%61dmin/%7e", Some("/admin/~")),
            ("/a%2fb%3a", Some("/a%2Fb%3A")),
            ("/a//b", Some("/a//b")),
            ("/a/..", None),
            ("/a/%2e%2E/b", None),
            ("/./a", None),
            ("/a/...", Some("/a/...")),
            ("/a\\..\\b", None),
            ("/a/..%2fadmin", None),
            ("/a%5C..", None),
            ("/a/..;x/admin", None),
            ("/a%2Fb;c", Some("/a%2Fb;c")),
            ("/a%00", None),
            ("/%", None),
            ("/%g0", None),
            ("/%é", None),
            ("*", None),
            ("", None),
        ] {
            assert_eq!(normalize(path).as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn alternative_readings_of_a_path_are_detected() {
        for (path, expected) in [
            ("/admin/x", None),
            ("/", None),
            ("//", Some("/")),
            ("//admin/x", Some("/admin/x")),
            ("/admin%2Fx/", Some("/admin/x/")),
            ("/%5Cadmin", Some("/admin")),
            ("/admin;a=1/x", Some("/admin/x")),
            ("/admin%3Bx", Some("/admin")),
            ("/a%20b", None),
        ] {
            assert_eq!(lenient(path).as_deref(), expected, "{path}");
        }
    }

    /// Checks every rule, in the documented order of precedence.
    fn slow<'a>(rules: &'a [(Match, usize)], host: &str, request: &Match) -> Option<&'a usize> {
        let method = request.methods.first().map_or("GET", String::as_str);
        let rank = |(rule, number): &(Match, usize)| {
            let specific = match rule.host.strip_prefix("*.") {
                Some(domain) => host.split_once('.').is_some_and(|(_, own)| own == domain).then_some(1),
                None if rule.host.is_empty() => Some(2),
                None => (rule.host == host).then_some(0),
            }?;
            let prefix = rule.path.trim_end_matches('/');
            let has_path = match rule.kind {
                PathKind::Prefix => is_below(&request.path, prefix),
                // The regular expressions here have no special characters.
                PathKind::Exact | PathKind::Pattern => rule.path == request.path,
            };
            let matches = has_path
                && (rule.methods.is_empty() || rule.methods.iter().any(|known| known == method))
                && rule.headers.iter().all(|(name, value)| request.headers.get(name) == Some(value))
                && rule.query.iter().all(|(name, value)| request.query.get(name) == Some(value));
            let counts = (Reverse(rule.headers.len()), Reverse(rule.query.len()));
            let order = [PathKind::Exact, PathKind::Pattern, PathKind::Prefix];
            let path = (order.iter().position(|kind| *kind == rule.kind), Reverse(prefix.len()));
            matches.then_some((specific, path, rule.methods.is_empty(), counts, *number))
        };
        rules.iter().filter_map(|rule| Some((rank(rule)?, &rule.1))).min_by_key(|(rank, _)| *rank).map(|(_, n)| n)
    }

    /// Returns methods, headers and query parameters of rules and requests.
    fn conditions() -> impl Strategy<Value = Match> {
        let pairs = || prop::collection::btree_map("x|y", "a", 0..3);
        let all = (prop::collection::btree_set("GET|PUT", 0..2), pairs(), pairs());
        all.prop_map(|(methods, headers, query)| Match { methods, headers, query, ..Match::default() })
    }

    fn kinds() -> impl Strategy<Value = PathKind> {
        prop::sample::select(vec![PathKind::Exact, PathKind::Pattern, PathKind::Prefix])
    }

    proptest! {
        #[test]
        fn the_router_agrees_with_a_linear_search(
            rules in prop::collection::vec(
                ("(|(a|\\*)\\.b|b|a\\.a\\.b)", "(/[ab]?){0,3}/?", kinds(), conditions()),
                0..80,
            ),
            host in "(a|b|a\\.b|b\\.b|a\\.a\\.b)",
            path in "(/[ab]?){1,4}",
            like in conditions(),
        ) {
            let rules: Vec<_> = rules.into_iter().enumerate().map(|(number, (host, path, kind, conditions))| {
                (Match { host, path: format!("/{}", path.trim_start_matches('/')), kind, ..conditions }, number)
            }).collect();
            let router: Router<usize> = rules.iter().cloned().collect();
            let like = Match { path, ..like };
            prop_assert_eq!(router.find(&host, &like.path, &request(&like)), slow(&rules, &host, &like));
        }

        #[test]
        fn path_normalization_is_idempotent(path in "/[a-z%0-9./~]{0,20}") {
            if let Some(once) = normalize(&path) {
                let twice = normalize(&once);
                prop_assert_eq!(twice.as_deref(), Some(&*once));
            }
        }
    }
}
