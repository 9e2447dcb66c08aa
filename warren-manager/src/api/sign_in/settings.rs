//! Validation of an identity provider.

use std::time::Duration;

use warren_proto::v1;

use crate::{api::operators, messages::validate::Invalid, sso::provider::is_secure, state::State};

const DEFAULT_TTL_OF_PEOPLE: Duration = Duration::from_hours(8);
const DEFAULT_TTL_OF_PIPELINES: Duration = Duration::from_hours(1);
const MAX_TTL: Duration = Duration::from_hours(7 * 24);
const MAX_PROVIDERS: usize = 16;

/// The claims by which GitHub, GitLab, Forgejo and Buildkite name a repository, and those for a branch or its stand-in.
const OF_REPOSITORY: [&str; 5] = ["repository", "repository_id", "project_path", "project_id", "pipeline_id"];
const OF_BRANCH: [&str; 3] = ["ref_path", "build_branch", "environment"];

/// Returns the settings with their defaults.
pub(super) fn validated(
    state: &State,
    provider: Option<v1::IdentityProvider>,
) -> Result<v1::IdentityProvider, Invalid> {
    let mut provider = provider.ok_or_else(|| Invalid::new("provider", "is missing"))?;
    let is_label = provider.name.chars().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-');
    if !is_label || !(1..=63).contains(&provider.name.len()) {
        return Err(Invalid::new("name", "must be 1 to 63 characters of a-z, 0-9 and '-'"));
    }
    if !is_secure(&provider.issuer) || provider.issuer.contains(['?', '#', '@', ' ']) {
        return Err(Invalid::new("issuer", "must be a URL that begins with https://, without a query or a user"));
    }
    let is_for_people = !provider.client_id.is_empty();
    if is_for_people != provider.audience.is_empty() {
        return Err(Invalid::new("provider", "needs either a client ID, for people, or an audience, for a CI system"));
    }
    if !is_for_people && !provider.cli_client_id.is_empty() {
        return Err(Invalid::new("cli_client_id", "is only for people"));
    }
    let same_name = state.identity_providers().find(|known| known.settings.name == provider.name);
    if same_name.is_some_and(|known| known.settings.client_id.is_empty() == is_for_people) {
        return Err(Invalid::new("name", "is that of a provider of the other kind: choose another"));
    }
    check_others(state, &provider)?;

    if provider.rules.is_empty() {
        return Err(Invalid::new("rules", "are missing: without one, nobody could sign in"));
    }
    for (index, rule) in provider.rules.iter().enumerate() {
        check_rule(rule, is_for_people).map_err(|why| Invalid::new(format!("rule {}", index + 1), why))?;
    }

    let default = if is_for_people { DEFAULT_TTL_OF_PEOPLE } else { DEFAULT_TTL_OF_PIPELINES };
    match provider.session_ttl.map_or(Ok(default), Duration::try_from) {
        Ok(ttl) if (Duration::from_secs(1)..=MAX_TTL).contains(&ttl) => provider.session_ttl = Some(ttl.into()),
        _ => return Err(Invalid::new("session_ttl", "must be between 1 s and 7 days")),
    }
    Ok(provider)
}

fn check_others(state: &State, provider: &v1::IdentityProvider) -> Result<(), Invalid> {
    let others = state.identity_providers().map(|known| &known.settings).filter(|known| known.name != provider.name);
    let audiences = |it: &v1::IdentityProvider| [it.client_id.clone(), it.cli_client_id.clone(), it.audience.clone()];
    for (count, other) in others.enumerate() {
        // With two, a browser could return from the one with a code that is then sent to the other (RFC 9700, 4.4).
        if !provider.client_id.is_empty() && !other.client_id.is_empty() {
            return Err(Invalid::new(
                "client_id",
                format!("people sign in with {} already: there can be one", other.name),
            ));
        }
        let shares_audience = audiences(provider).iter().any(|own| !own.is_empty() && audiences(other).contains(own));
        // A token for a page must not pass for that of a pipeline, which may do more.
        if other.issuer.trim_end_matches('/') == provider.issuer.trim_end_matches('/') && shares_audience {
            return Err(Invalid::new("audience", format!("is that of {}, which has the same issuer", other.name)));
        }
        if count + 1 >= MAX_PROVIDERS {
            return Err(Invalid::new("name", format!("there are {MAX_PROVIDERS} providers already")));
        }
    }
    Ok(())
}

fn check_rule(rule: &v1::SignInRule, is_for_people: bool) -> Result<(), String> {
    let role = operators::role(rule.role).ok().flatten().ok_or("needs the role viewer, deployer or admin")?;
    operators::grant(role, &rule.stacks).map_err(|invalid| invalid.why)?;
    if rule.conditions.is_empty() || rule.conditions.iter().any(|it| it.claim.is_empty() || it.value.is_empty()) {
        return Err("needs conditions, each with a claim and a value".to_owned());
    }
    for v1::ClaimCondition { claim, value } in &rule.conditions {
        let literal = if claim == "email" { value.strip_prefix("*@").unwrap_or(value) } else { value };
        if literal.contains('*') {
            return Err(format!("`{claim}={value}` would be compared as it is: only `email=*@DOMAIN` has a wildcard"));
        }
    }

    // Anybody can get a token from a public CI system, for any audience and with any name of a branch.
    let names = |claims: &[&str]| rule.conditions.iter().any(|condition| claims.contains(&condition.claim.as_str()));
    // GitLab's `ref` is a bare name, which a tag can have too.
    let has_full_ref = rule.conditions.iter().any(|it| it.claim == "ref" && it.value.starts_with("refs/"));
    let is_bound = names(&["sub"]) || (names(&OF_REPOSITORY) && (has_full_ref || names(&OF_BRANCH)));
    if is_for_people || is_bound {
        return Ok(());
    }
    Err("must name a repository and a branch, like `repository=acme/shop and ref=refs/heads/main`, or `sub`".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn check(fields: Value, conditions: &[(&str, &str)]) -> Result<(), String> {
        let conditions =
            Vec::from_iter(conditions.iter().map(|(claim, value)| json!({"claim": claim, "value": value})));
        let rules = [json!({"role": "OPERATOR_ROLE_VIEWER", "conditions": conditions})];
        let mut provider =
            json!({"name": "ci", "issuer": "https://ci.example.com", "audience": "warren", "rules": rules});
        provider.as_object_mut().expect("an object").extend(fields.as_object().cloned().expect("an object"));
        let provider = from_value(provider).expect("a provider");
        validated(&State::default(), Some(provider)).map(drop).map_err(|invalid| invalid.to_string())
    }

    #[test]
    fn a_rule_that_would_admit_strangers_is_refused() {
        let bound = [("repository", "acme/shop"), ("ref", "refs/heads/main")];
        assert_eq!(check(json!({}), &bound), Ok(()));
        assert_eq!(check(json!({}), &[("sub", "repo:acme/shop:ref:refs/heads/main")]), Ok(()));
        for (fields, conditions, why) in [
            (json!({}), &bound[..1], "a repository and a branch"),
            (json!({}), &bound[1..], "a repository and a branch"),
            (json!({}), &[("project_path", "acme/shop"), ("ref", "main")], "a repository and a branch"),
            (json!({}), &[("sub", "repo:acme/*")], "wildcard"),
            (json!({"audience": "", "clientId": "warren"}), &[], "needs conditions"),
            (json!({"issuer": "http://ci.example.com"}), &bound, "https://"),
            (json!({"clientId": "warren"}), &bound, "either"),
        ] {
            let refusal = check(fields, conditions).expect_err("invalid");
            assert!(refusal.contains(why), "{refusal}");
        }
    }
}
