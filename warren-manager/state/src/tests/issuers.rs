//! What is revoked with an operator.

use super::*;

fn apply_as(state: &mut State, name: &str, changes: Vec<Change>) -> Reply {
    let actor = Actor { id: name.to_owned(), role: "admin".to_owned(), address: String::new() };
    let origin = Some(Origin { actor, at: Timestamp(1) });
    state.apply(state.revision() + 1, &Transaction { origin, changes, ..Transaction::default() })
}

fn token(letter: &str, role: TokenRole) -> Change {
    Change::PutToken(JoinToken { hash: letter.repeat(64), role, created_at: Timestamp(1), expires_at: Timestamp(10) })
}

fn invite(name: &str) -> Change {
    Change::CreateOperator(invited(name, name))
}

/// Returns the tokens and operators that are left when ada issues some in one schema, and is removed in another.
fn left_after_removal(issued_in: u32, removed_in: u32) -> String {
    let mut state = founded();
    apply(&mut state, [Change::RaiseSchema(issued_in)]);
    for (issuer, changes) in [
        ("root", vec![invite("ada"), admit_operator("ada"), token("r", TokenRole::Worker)]),
        ("ada", vec![token("m", TokenRole::Manager), token("w", TokenRole::Worker), invite("bob"), invite("cy")]),
        ("bob", vec![admit_operator("bob"), token("b", TokenRole::Manager), invite("di")]),
    ] {
        apply_as(&mut state, issuer, changes).expect("accepted");
    }
    apply(&mut state, [Change::RaiseSchema(removed_in)]);
    let mut state = State::from_bytes(&state.to_bytes().expect("bytes")).expect("a state");
    apply(&mut state, [Change::DeleteOperator { id: "ada".into() }]);
    let tokens = state.tokens().map(|token| &token.hash[..1]);
    tokens.chain(state.operators().map(|operator| operator.name.as_str())).collect::<Vec<_>>().join(" ")
}

#[test]
fn tokens_and_unused_invitations_are_revoked_with_their_issuer() {
    assert_eq!(left_after_removal(SCHEMA, SCHEMA), "b r bob di");
    assert_eq!(left_after_removal(16, SCHEMA), "b r bob di", "issued before an upgrade");
    assert_eq!(left_after_removal(16, 16), "b m r w bob cy di", "as managers of that schema apply it");
}

#[test]
fn an_upgrade_revokes_the_tokens_of_removed_operators_but_not_of_their_namesakes() {
    let mut state = founded();
    for (actor, changes) in [
        ("root", vec![invite("ada")]),
        ("ada", vec![token("o", TokenRole::Manager)]),
        ("root", vec![Change::DeleteOperator { id: "ada".into() }, Change::CreateOperator(invited("new", "ada"))]),
        ("ada", vec![token("n", TokenRole::Manager)]),
    ] {
        apply_as(&mut state, actor, changes).expect("accepted");
    }
    apply(&mut state, [Change::RaiseSchema(SCHEMA)]);
    assert_eq!(state.tokens().map(|token| &token.hash[..1]).collect::<Vec<_>>(), ["n"]);
}

#[test]
fn an_operator_who_was_removed_during_the_call_issues_nothing() {
    let mut state = founded();
    apply(&mut state, [Change::RaiseSchema(SCHEMA)]);
    for change in [token("m", TokenRole::Manager), invite("bob")] {
        assert_eq!(apply_as(&mut state, "ada", vec![change]), Err(Rejection::NotFound("operator \"ada\"".to_owned())));
    }
}

#[test]
fn a_demotion_revokes_reusable_tokens_and_what_was_issued_with_them() {
    let mut state = founded();
    apply(&mut state, [Change::RaiseSchema(SCHEMA)]);
    let mut ci = invited("ci", "ci");
    ci.invitation.as_mut().expect("invited").is_reusable = true;
    for (actor, changes) in [
        ("root", vec![invite("ada"), admit_operator("ada")]),
        ("ada", vec![Change::CreateOperator(ci)]),
        ("ci", vec![token("m", TokenRole::Manager), invite("bob")]),
        ("root", vec![demote_operator("ada")]),
    ] {
        apply_as(&mut state, actor, changes).expect("accepted");
    }
    assert_eq!((state.tokens().count(), state.operators().count()), (0, 1));
    let conflict = Err(Rejection::Conflict("operator \"ada\"".to_owned()));
    assert_eq!(apply_as(&mut state, "ada", vec![invite("eve")]), conflict, "a call that began before");
    assert_eq!(apply_as(&mut state, "root", vec![demote_operator("ada")]), conflict, "an update of an outdated grant");
}
