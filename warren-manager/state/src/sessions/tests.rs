use super::*;
use crate::{
    Change, Grant, OperatorRole, SCHEMA_20, Session,
    fixtures::{apply, founded},
};

fn settings(issuer: &str) -> v1::IdentityProvider {
    v1::IdentityProvider { name: "sso".to_owned(), issuer: issuer.to_owned(), ..Default::default() }
}

fn put_provider(issuer: &str) -> Change {
    let provider = IdentityProvider { settings: settings(issuer), client_secret: None };
    Change::Session(SessionChange::PutProvider(Box::new(provider)))
}

fn operator(id: &str) -> Operator {
    let (name, grant) = ("ada".to_owned(), Grant::ADMIN);
    Operator { id: id.into(), name, created_at: Timestamp(1), invitation: None, grant, expires_at: None, session: None }
}

/// Opens a session that ends at 100, by the settings of the issuer `a`.
fn open(id: &str, voucher: Voucher, token: Option<&str>) -> Change {
    let session = Some(Session { kind: SessionKind::Page, voucher });
    Change::Session(SessionChange::Open {
        operator: Box::new(Operator { session, expires_at: Some(Timestamp(100)), ..operator(id) }),
        provider: Some(Box::new(settings("a"))),
        token: token.map(|hash| UsedToken { hash: hash.to_owned(), expires_at: Timestamp(200) }),
    })
}

fn by_provider() -> Voucher {
    Voucher::Provider("sso".to_owned())
}

fn with_provider() -> State {
    let mut state = founded();
    apply(&mut state, [Change::RaiseSchema(SCHEMA_20), put_provider("a")]);
    state
}

fn ids(state: &State) -> Vec<&str> {
    state.sessions().map(|session| session.id.as_str()).collect()
}

#[test]
fn a_session_ends_with_whatever_has_vouched_for_it() {
    let mut state = with_provider();
    let link_of = |id: &str| Voucher::Operator(id.into());
    apply(&mut state, [Change::CreateOperator(operator("ada")), open("cli", by_provider(), None)]);
    apply(&mut state, [open("its-link", link_of("cli"), None), open("link", link_of("ada"), None)]);
    assert_eq!(ids(&state), ["cli", "its-link", "link"]);

    apply(&mut state, [put_provider("b")]);
    assert_eq!(ids(&state), ["link"]);
    assert!(apply(&mut state, [open("late", by_provider(), None)])[0].is_err(), "the rules have changed meanwhile");

    let to = Grant { role: OperatorRole::Viewer, ..Grant::ADMIN };
    apply(&mut state, [Change::UpdateOperator { id: "ada".into(), from: Grant::ADMIN, to, expires_at: None }]);
    assert_eq!(ids(&state), [""; 0]);
}

#[test]
fn a_token_stays_used_until_it_expires_and_then_leaves_the_state() {
    let mut state = with_provider();
    let expire = |at| Change::Session(SessionChange::Expire(Timestamp(at)));
    apply(&mut state, [open("first", by_provider(), Some("token"))]);
    assert!(!state.has_expired_sessions(Timestamp(99)) && state.has_expired_sessions(Timestamp(100)));

    apply(&mut state, [expire(100)]);
    assert_eq!(ids(&state), [""; 0]);
    assert!(apply(&mut state, [open("again", by_provider(), Some("token"))])[0].is_err());
    apply(&mut state, [expire(200)]);
    assert!(!state.was_token_used("token") && !state.has_expired_sessions(Timestamp(300)));
}

#[test]
fn one_name_has_a_bounded_number_of_sessions() {
    let mut state = with_provider();
    apply(&mut state, (0..2 * MAX_PER_NAME).map(|number| open(&number.to_string(), by_provider(), None)));
    assert_eq!(state.sessions().count(), MAX_PER_NAME);
}

#[test]
fn a_link_does_not_outlive_its_provider_by_displacing_its_own_session() {
    let mut state = with_provider();
    apply(&mut state, (0..MAX_PER_NAME).map(|number| open(&format!("{number:02}"), by_provider(), None)));
    apply(&mut state, [open("link", Voucher::Operator("00".into()), None)]);
    assert!(ids(&state).contains(&"link"));

    apply(&mut state, [put_provider("b")]);
    assert_eq!(ids(&state), [""; 0]);
}

#[test]
fn providers_are_revoked_with_the_operators() {
    let mut state = with_provider();
    state.revoke_tokens_and_operators();
    assert_eq!(state.identity_providers().count(), 0);
}
