//! Rules as people write them: `deployer:shop,blog if groups=dev and email=*@example.com`.

use warren_proto::v1::{self, OperatorRole};

const FORM: &str = "write ROLE[:STACK,...] if CLAIM=VALUE [and CLAIM=VALUE ...], like 'deployer:shop if groups=dev'";

const ROLES: [(&str, OperatorRole); 3] =
    [("viewer", OperatorRole::Viewer), ("deployer", OperatorRole::Deployer), ("admin", OperatorRole::Admin)];

/// Values may have spaces, commas and equal signs, as the names of groups in a directory do.
pub(super) fn parse(text: &str) -> Result<v1::SignInRule, String> {
    let (grant, conditions) = text.split_once(" if ").ok_or(FORM)?;
    let (role, stacks) = grant.split_once(':').unwrap_or((grant, ""));
    let (_, role) =
        ROLES.into_iter().find(|(name, _)| *name == role.trim()).ok_or("the role must be viewer, deployer or admin")?;
    let stacks: Vec<_> =
        stacks.split(',').map(str::trim).filter(|stack| !stack.is_empty()).map(str::to_owned).collect();
    // As after an empty variable. A viewer without stacks sees all.
    if stacks.is_empty() && grant.contains(':') {
        return Err("no stack follows the colon".to_owned());
    }

    let mut parsed = Vec::<v1::ClaimCondition>::new();
    for part in conditions.split(" and ") {
        match (part.split_once('='), parsed.last_mut()) {
            (Some((claim, value)), _) => {
                parsed.push(v1::ClaimCondition { claim: claim.trim().to_owned(), value: value.trim().to_owned() });
            }
            // As in `groups=Research and Development`.
            (None, Some(previous)) => previous.value += &format!(" and {}", part.trim_end()),
            (None, None) => return Err(FORM.to_owned()),
        }
    }
    let looks_like_more = |it: &v1::ClaimCondition| {
        let value = it.value.to_lowercase();
        let has_further =
            [" or ", " and "].iter().any(|word| value.split_once(word).is_some_and(|(_, rest)| rest.contains('=')));
        has_further || it.claim.ends_with('!') || value.starts_with(['"', '\'', '='])
    };
    if parsed.iter().any(looks_like_more) {
        return Err("conditions have only `=` and `and`, and no quotes; for `or`, give another --rule".to_owned());
    }
    Ok(v1::SignInRule { role: role.into(), stacks, conditions: parsed })
}

pub(super) fn write(rule: &v1::SignInRule) -> String {
    let role = ROLES.into_iter().find(|(_, role)| *role == rule.role()).map_or("unknown", |(name, _)| name);
    let stacks = if rule.stacks.is_empty() { String::new() } else { format!(":{}", rule.stacks.join(",")) };
    let conditions = Vec::from_iter(rule.conditions.iter().map(|it| format!("{}={}", it.claim, it.value)));
    format!("{role}{stacks} if {}", conditions.join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_written_as_it_was_read() {
        for (text, conditions) in [
            ("admin if groups=acme:ops", 1),
            ("deployer:shop,blog if groups=CN=Dev Team,OU=x and email=*@example.com", 2),
            ("viewer if groups=Research and Development", 1),
        ] {
            let rule = parse(text).expect("valid");
            assert_eq!((write(&rule).as_str(), rule.conditions.len()), (text, conditions));
        }
        assert!(["admin", "owner if a=b", "admin if everybody"].into_iter().all(|text| parse(text).is_err()));
    }

    #[test]
    fn what_would_not_match_as_meant_is_refused() {
        for conditions in
            ["groups=dev or groups=ops", "groups=dev AND a=b", "groups=\"dev\"", "groups!=ops", "groups==dev"]
        {
            assert!(parse(&format!("viewer if {conditions}")).is_err(), "{conditions}");
        }
        assert!(parse("viewer: if groups=dev").is_err());
    }
}
