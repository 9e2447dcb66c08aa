//! What Warren needs to know of a table, whether it is from iptables or from `nft --json`. Pure functions.

use serde_json::Value;

use crate::firewall::iptables::words;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RuleTable {
    /// Shows changes in what is not read, too.
    listing: String,
    pub(super) is_iptables: bool,
    /// Older versions of nft write invalid JSON for the extensions of iptables.
    pub(super) is_unreadable: bool,
    pub(super) chains: Vec<RuleChain>,
    pub(super) rules: Vec<FilterRule>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct RuleChain {
    pub(super) name: String,
    /// Of a base chain, in lower case.
    pub(super) hook: Option<String>,
    /// Whether it is not for NAT or routing.
    pub(super) filters: bool,
    pub(super) drops_by_default: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FilterRule {
    pub(super) chain: String,
    pub(super) matches: Vec<RuleMatch>,
    pub(super) verdict: Option<RuleVerdict>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RuleVerdict {
    Accept,
    /// Or reject.
    Drop,
    Jump(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RuleMatch {
    pub(super) field: PacketField,
    pub(super) is_negated: bool,
    /// A range is `FIRST:LAST`.
    pub(super) values: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PacketField {
    InputLink,
    OutputLink,
    Source,
    Destination,
    Protocol,
    Port,
    /// The port before DNAT.
    OriginalPort,
    /// The state or the status of the connection.
    State,
    /// Whether it is IPv4 or IPv6.
    Family,
    /// A named set or map, whose elements are not read, or a concatenation.
    Lookup,
    Other,
}

// === impl RuleTable ===

impl RuleTable {
    /// Reads the output of `iptables -S`.
    pub(super) fn of_iptables(listing: &str) -> Self {
        let mut table = Self { listing: listing.to_owned(), is_iptables: true, ..Self::default() };
        for line in listing.lines() {
            match &words(line)[..] {
                ["-P" | "-N", name, policy @ ..] => table.chains.push(RuleChain {
                    name: (*name).to_owned(),
                    hook: policy.first().map(|_| name.to_lowercase()),
                    filters: true,
                    drops_by_default: policy == ["DROP"],
                }),
                ["-A", chain, options @ ..] => table.rules.push(FilterRule::of_iptables(chain, options)),
                _ => {}
            }
        }
        table
    }

    /// Reads the format of libnftables-json(5).
    pub(super) fn of_nftables(listing: &str) -> Self {
        let parsed: Value = serde_json::from_str(listing).unwrap_or_default();
        let mut table = Self { listing: listing.to_owned(), is_unreadable: parsed.is_null(), ..Self::default() };
        for object in list(&parsed["nftables"]) {
            table.chains.extend(object.get("chain").map(|chain| RuleChain {
                name: text(&chain["name"]),
                hook: chain.get("hook").map(text),
                filters: chain["type"] == "filter",
                drops_by_default: chain["policy"] == "drop",
            }));
            table.rules.extend(object.get("rule").into_iter().flat_map(FilterRule::of_nftables));
        }
        table
    }

    pub(super) fn chain(&self, name: &str) -> Option<&RuleChain> {
        self.chains.iter().find(|chain| chain.name == name)
    }

    pub(super) fn may_drop(&self) -> bool {
        self.is_unreadable
            || self.chains.iter().any(|chain| chain.drops_by_default)
            || self.rules.iter().any(FilterRule::drops)
    }
}

// === impl FilterRule ===

impl FilterRule {
    fn of_iptables(chain: &str, options: &[&str]) -> Self {
        let mut rule = Self { chain: chain.to_owned(), ..Self::default() };
        let mut words = options.iter().copied().peekable();
        while words.peek().is_some() && rule.verdict.is_none() {
            let is_negated = words.next_if_eq(&"!").is_some();
            let option = words.next().unwrap_or_default();
            let value =
                words.next_if(|word| option == "--comment" || !word.starts_with(['-', '!'])).unwrap_or_default();
            let field = match option {
                "-m" | "--comment" => continue,
                "-j" | "-g" => {
                    rule.verdict = Some(match value {
                        "ACCEPT" => RuleVerdict::Accept,
                        "DROP" | "REJECT" => RuleVerdict::Drop,
                        target => RuleVerdict::Jump(target.to_owned()),
                    });
                    continue;
                }
                "-i" => PacketField::InputLink,
                "-o" => PacketField::OutputLink,
                "-s" | "--src-range" => PacketField::Source,
                "-d" => PacketField::Destination,
                "-p" => PacketField::Protocol,
                "--dport" | "--dports" => PacketField::Port,
                "--ctorigdstport" => PacketField::OriginalPort,
                "--state" | "--ctstate" => PacketField::State,
                "--match-set" => PacketField::Lookup,
                _ => PacketField::Other,
            };
            rule.matches.push(RuleMatch { field, is_negated, values: value.split(',').map(str::to_owned).collect() });
        }
        rule
    }

    /// Returns one rule for each element of a verdict map.
    fn of_nftables(json: &Value) -> Vec<Self> {
        let mut rule = Self { chain: text(&json["chain"]), ..Self::default() };
        for statement in list(&json["expr"]) {
            if let Some(test) = statement.get("match") {
                rule.add_match(&test["left"], &text(&test["op"]), &test["right"]);
            } else if let Some(map) = statement.get("vmap") {
                let Some(elements) = map["data"].get("set") else {
                    rule.add_match(&map["key"], "==", &map["data"]);
                    break;
                };
                let expand = |element: &Value| {
                    let mut rule = Self { verdict: verdict(&element[1]), ..rule.clone() };
                    rule.add_match(&map["key"], "==", &element[0]);
                    rule
                };
                return list(elements).map(expand).collect();
            } else if statement.get("limit").is_some() || statement["xt"]["type"] == "match" {
                rule.require(PacketField::Other, "");
            } else {
                rule.verdict = verdict(statement);
            }
        }
        vec![rule]
    }

    fn add_match(&mut self, left: &Value, operator: &str, right: &Value) {
        // nft leaves out the match that a header implies.
        match left["payload"]["protocol"].as_str() {
            Some("ip6") => self.require(PacketField::Family, "ipv6"),
            Some(protocol @ ("tcp" | "udp" | "sctp" | "icmp" | "icmpv6")) => {
                self.require(PacketField::Protocol, protocol)
            }
            _ => {}
        }
        if right.as_str().is_some_and(|name| name.starts_with('@')) || left.get("concat").is_some() {
            self.require(PacketField::Lookup, "");
        }
        let key =
            [&left["payload"]["field"], &left["meta"]["key"], &left["ct"]["key"]].into_iter().find_map(Value::as_str);
        let field = match key.unwrap_or_default() {
            "iif" | "iifname" => PacketField::InputLink,
            "oif" | "oifname" => PacketField::OutputLink,
            "saddr" | "ip saddr" => PacketField::Source,
            "daddr" | "ip daddr" => PacketField::Destination,
            "protocol" if left.get("meta").is_some() => PacketField::Family,
            "l4proto" | "protocol" => PacketField::Protocol,
            "dport" => PacketField::Port,
            "proto-dst" => PacketField::OriginalPort,
            "state" | "status" => PacketField::State,
            "nfproto" => PacketField::Family,
            _ => PacketField::Other,
        };
        let values = match operator {
            "<=" | ">" => vec![format!("0:{}", text(right))],
            ">=" | "<" => vec![format!("{}:65535", text(right))],
            _ => values(right),
        };
        self.matches.push(RuleMatch { field, is_negated: matches!(operator, "!=" | "<" | ">"), values });
    }

    fn require(&mut self, field: PacketField, value: &str) {
        self.matches.push(RuleMatch { field, is_negated: false, values: vec![value.to_owned()] });
    }

    pub(super) fn drops(&self) -> bool {
        self.verdict == Some(RuleVerdict::Drop)
    }

    pub(super) fn looks_at(&self, fields: &[PacketField]) -> bool {
        self.matches.iter().any(|test| fields.contains(&test.field))
    }

    /// Returns the values that it requires of some fields.
    pub(super) fn values<'a>(&'a self, fields: &'a [PacketField]) -> impl Iterator<Item = &'a str> {
        let tests = self.matches.iter().filter(|test| fields.contains(&test.field) && !test.is_negated);
        tests.flat_map(|test| &test.values).map(String::as_str)
    }

    /// Whether its matches on some fields let a packet pass, whose values `is_its` recognizes.
    pub(super) fn admits(&self, fields: &[PacketField], is_its: impl Fn(&str) -> bool) -> bool {
        let mut tests = self.matches.iter().filter(|test| fields.contains(&test.field));
        tests.all(|test| test.values.iter().any(|value| is_its(value)) != test.is_negated)
    }
}

fn verdict(statement: &Value) -> Option<RuleVerdict> {
    let (kind, details) = statement.as_object()?.iter().next()?;
    match kind.as_str() {
        "accept" => Some(RuleVerdict::Accept),
        "drop" | "reject" => Some(RuleVerdict::Drop),
        "xt" if details["name"] == "REJECT" => Some(RuleVerdict::Drop),
        "jump" | "goto" => Some(RuleVerdict::Jump(text(&details["target"]))),
        _ => None,
    }
}

fn values(json: &Value) -> Vec<String> {
    if let Some(range) = json.get("range") {
        return vec![format!("{}:{}", text(&range[0]), text(&range[1]))];
    }
    match json.get("set").or(json["elem"].get("val")) {
        Some(inner) => values(inner),
        None if json.is_array() => list(json).flat_map(values).collect(),
        None => vec![text(json)],
    }
}

fn list(json: &Value) -> impl Iterator<Item = &Value> {
    json.as_array().into_iter().flatten()
}

fn text(json: &Value) -> String {
    let Some(text) = json.as_str() else { return json.to_string() };
    // nft 1.0.6 lists the port 22 in a set for `ct original proto-dst` as "0x16 [invalid type]".
    let digits = text.strip_prefix("0x").and_then(|rest| rest.strip_suffix(" [invalid type]"));
    digits
        .and_then(|digits| u16::from_str_radix(digits, 16).ok())
        .map_or_else(|| text.to_owned(), |port| port.to_string())
}
