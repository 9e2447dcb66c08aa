//! Maps verified claims to a name and a grant. Conditions can only admit, so leaving out a claim that they name never adds a right.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_proto::v1;

use super::{error::SsoError, tokens::Claims};
use crate::state::{Grant, OperatorRole};

/// The most characters of a name that are taken from a claim.
const MAX_NAME: usize = 200;

const GOOGLE: &str = "https://accounts.google.com";

/// The events of GitHub Actions that anybody can cause in a public repository, and whose jobs run as its main branch.
const EVENTS_OF_STRANGERS: [&str; 8] = [
    "pull_request_target",
    "issue_comment",
    "issues",
    "discussion",
    "discussion_comment",
    "fork",
    "watch",
    "workflow_run",
];

/// Why a condition does not hold.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mismatch<'a> {
    Missing(&'a str),
    Unverified,
    ConsumerAccount,
    EventOfStranger,
    OtherValue(&'a str),
}

/// Returns the name for events. It has an `@`, which no operator's name has. People can often choose their
/// user name, so that is followed by their subject.
pub(crate) fn name(provider: &v1::IdentityProvider, claims: &Claims) -> String {
    let text = |claim: &str| claims.get(claim).and_then(Value::as_str).filter(|text| !text.is_empty());
    let plain = |text: &str| {
        String::from_iter(
            text.chars().take(MAX_NAME).map(|it| if it.is_ascii_graphic() || it.is_alphanumeric() { it } else { '_' }),
        )
    };
    let is_person = !provider.client_id.is_empty();
    match text("email").filter(|email| is_person && email.contains('@') && is_email_verified(claims)) {
        Some(email) => plain(email),
        None => {
            let user = text("preferred_username").filter(|_| is_person).map(|user| plain(user) + "/");
            // Entra ID gives each client another `sub`, and the UI and the command line are two. Its `oid` is the same.
            let subject = if is_person { text("oid").or(text("sub")) } else { text("sub") };
            format!("{}{}@{}", user.unwrap_or_default(), plain(subject.unwrap_or_default()), provider.name)
        }
    }
}

/// Returns the highest role of the rules that match, with the stacks of all that give it.
pub(crate) fn grant(provider: &v1::IdentityProvider, claims: &Claims) -> Result<Grant, SsoError> {
    let mut mismatches = BTreeSet::new();
    let mut granted = Vec::new();
    for rule in &provider.rules {
        let mut unmet = Vec::from_iter(rule.conditions.iter().filter_map(|condition| check(condition, claims).err()));
        unmet.extend(check_implied(provider, rule, claims).err());
        if let Some(role) = OperatorRole::from_proto(rule.role()).filter(|_| unmet.is_empty()) {
            granted.push((role, &rule.stacks));
        }
        mismatches.extend(unmet);
    }

    let Some(role) = granted.iter().map(|(role, _)| *role).max() else {
        let why = Vec::from_iter(mismatches.iter().map(|mismatch| mismatch.explain(claims))).join("; ");
        return Err(SsoError::NoRule { name: name(provider, claims), why });
    };
    granted.retain(|(own, _)| *own == role);
    let covers_all = granted.iter().any(|(_, stacks)| stacks.is_empty());
    let stacks = granted.iter().filter(|_| !covers_all).flat_map(|(_, stacks)| *stacks);
    Ok(Grant { role, stacks: stacks.filter_map(|stack| stack.parse().ok()).collect() })
}

fn check<'a>(condition: &'a v1::ClaimCondition, claims: &Claims) -> Result<(), Mismatch<'a>> {
    let v1::ClaimCondition { claim, value: wanted } = condition;
    let values = values(claims, claim).ok_or(Mismatch::Missing(claim))?;
    let holds = match claim.as_str() {
        "email" if !is_email_verified(claims) => return Err(Mismatch::Unverified),
        "email" => values.iter().any(|email| is_address(email, wanted)),
        _ => values.contains(wanted),
    };
    if holds { Ok(()) } else { Err(Mismatch::OtherValue(claim)) }
}

/// Checks what the author of a rule means without saying it.
fn check_implied(
    provider: &v1::IdentityProvider,
    rule: &v1::SignInRule,
    claims: &Claims,
) -> Result<(), Mismatch<'static>> {
    // A consumer account keeps a verified address after its owner has left that domain. Only Workspace accounts have `hd`.
    let admits_domain =
        rule.conditions.iter().any(|condition| condition.claim == "email" && condition.value.starts_with("*@"));
    if admits_domain && provider.issuer.trim_end_matches('/') == GOOGLE && !claims.contains_key("hd") {
        return Err(Mismatch::ConsumerAccount);
    }

    let event = claims.get("event_name").and_then(Value::as_str).unwrap_or_default();
    let names_event = rule.conditions.iter().any(|condition| condition.claim == "event_name");
    if EVENTS_OF_STRANGERS.contains(&event) && !names_event {
        return Err(Mismatch::EventOfStranger);
    }
    Ok(())
}

/// Returns the values of a claim as text. A name with dots is a path, unless a claim has just that name, like a URL.
fn values(claims: &Claims, name: &str) -> Option<Vec<String>> {
    let by_path = || {
        let (first, rest) = name.split_once('.')?;
        rest.split('.').try_fold(claims.get(first)?, |value, key| value.get(key))
    };
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        _ => None,
    };
    match claims.get(name).or_else(by_path)? {
        Value::Null => None,
        Value::Array(items) => Some(items.iter().filter_map(text).collect()),
        single => Some(Vec::from_iter(text(single))),
    }
}

fn is_email_verified(claims: &Claims) -> bool {
    // Amazon Cognito sends it as text.
    claims.get("email_verified").is_some_and(|verified| *verified == true || verified == "true")
}

/// Only ASCII letters are compared without their case: by Unicode's rules, other characters would pass for them.
fn is_address(email: &str, wanted: &str) -> bool {
    match wanted.strip_prefix("*@") {
        Some(domain) => email.rsplit_once('@').is_some_and(|(_, own)| own.eq_ignore_ascii_case(domain)),
        None => email.eq_ignore_ascii_case(wanted),
    }
}

impl Mismatch<'_> {
    /// Names the caller's own values, and none of the rules'.
    fn explain(&self, claims: &Claims) -> String {
        const MAX_SHOWN: usize = 10;
        match self {
            Self::Missing(claim) => format!("the provider has not sent the claim `{claim}`"),
            Self::Unverified => "the claim `email_verified` is not true".to_owned(),
            Self::ConsumerAccount => "the account belongs to no Google Workspace: it has no claim `hd`".to_owned(),
            Self::EventOfStranger => {
                let event = values(claims, "event_name").unwrap_or_default().concat();
                format!("anybody can cause the event {event}, so a rule must name it as `event_name`")
            }
            Self::OtherValue(claim) => {
                let mut own = values(claims, claim).unwrap_or_default();
                own.truncate(MAX_SHOWN);
                format!("the claim `{claim}` is {own:?}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn provider() -> v1::IdentityProvider {
        let rule = |role: &str, stacks: &[&str], claim: &str, value: &str| json!({"role": format!("OPERATOR_ROLE_{role}"), "stacks": stacks, "conditions": [{"claim": claim, "value": value}]});
        let rules = [
            rule("VIEWER", &[], "email", "*@example.com"),
            rule("DEPLOYER", &["shop"], "groups", "shop"),
            rule("DEPLOYER", &["blog"], "groups", "blog"),
            rule("ADMIN", &[], "realm.roles", "ops"),
        ];
        from_value(json!({"name": "sso", "clientId": "warren", "rules": rules})).expect("a provider")
    }

    fn decide(claims: Value) -> String {
        let claims: Claims = from_value(claims).expect("an object");
        grant(&provider(), &claims).map_or_else(|error| error.to_string(), |grant| grant.to_string())
    }

    #[test]
    fn the_highest_role_counts_with_all_its_stacks() {
        assert_eq!(decide(json!({"email": "Ada@Example.com", "email_verified": true})), "viewer");
        let several = json!({"email": "ada@example.com", "email_verified": "true", "groups": ["shop", "blog", 7]});
        assert_eq!(decide(several), "deployer of blog, shop");
        assert_eq!(decide(json!({"groups": "shop", "realm": {"roles": ["ops"]}})), "admin");
    }

    #[test]
    fn a_refusal_names_the_claims_and_no_rule() {
        assert_eq!(
            decide(json!({"sub": "7", "email": "ada@example.com", "groups": ["shopping"]})),
            "no rule admits 7@sso: the provider has not sent the claim `realm.roles`; the claim `email_verified` is not \
             true; the claim `groups` is [\"shopping\"]"
        );
        for email in ["ada@example.com.evil.org", "ada@notexample.com", "\"a@example.com\"@evil.org", "example.com"] {
            assert!(decide(json!({"email": email, "email_verified": true})).starts_with("no rule admits"), "{email}");
        }
    }

    fn admits(issuer: &str, conditions: &[(&str, &str)], claims: &Value) -> bool {
        let conditions =
            Vec::from_iter(conditions.iter().map(|(claim, value)| json!({"claim": claim, "value": value})));
        let rules = [json!({"role": "OPERATOR_ROLE_VIEWER", "conditions": conditions})];
        let provider = from_value(json!({"issuer": issuer, "rules": rules})).expect("a provider");
        grant(&provider, claims.as_object().expect("an object")).is_ok()
    }

    #[test]
    fn a_domain_admits_no_consumer_account_of_google() {
        let (google, domain) = ("https://accounts.google.com", [("email", "*@example.com")]);
        let mut claims = json!({"email": "ada@example.com", "email_verified": true});
        assert!(!admits(google, &domain, &claims));
        assert!(admits(google, &[("email", "ada@example.com")], &claims));
        assert!(admits("https://id.example.com", &domain, &claims));
        claims["hd"] = json!("example.com");
        assert!(admits(google, &domain, &claims));
    }

    #[test]
    fn a_branch_admits_no_job_that_a_stranger_has_caused() {
        let branch = [("repository", "acme/shop"), ("ref", "refs/heads/main")];
        let job = |event: &str| json!({"repository": "acme/shop", "ref": "refs/heads/main", "event_name": event});
        for (event, is_admitted) in
            [("push", true), ("pull_request_target", false), ("issue_comment", false), ("workflow_run", false)]
        {
            assert_eq!(admits("", &branch, &job(event)), is_admitted, "{event}");
            assert!(admits("", &[branch[0], branch[1], ("event_name", event)], &job(event)), "{event}");
        }
    }

    #[test]
    fn a_person_has_one_name_although_each_client_gets_another_subject() {
        for subject in ["for-the-ui", "for-the-cli"] {
            let claims = json!({"preferred_username": "ada", "sub": subject, "oid": "7"});
            assert_eq!(name(&provider(), &from_value(claims).expect("an object")), "ada/7@sso");
        }
    }

    #[test]
    fn nobody_can_choose_the_name_of_an_operator_or_of_another_person() {
        let named = |claims: Value| name(&provider(), &from_value(claims).expect("an object"));
        assert_eq!(named(json!({"preferred_username": "root", "sub": "7"})), "root/7@sso");
        assert_eq!(named(json!({"preferred_username": "a\nb", "sub": "7", "email": "boss@example.com"})), "a_b/7@sso");
        assert_eq!(named(json!({"email": "boss@example.com", "email_verified": true})), "boss@example.com");
    }
}
