//! Sessions as the API shows them, and links to the shared web UI.

use std::time::Duration;

use warren_pki::Secret;
use warren_proto::v1::{self, SessionKind};

use crate::{
    api::{Context, Error},
    caller::Caller,
    clock::Timestamp,
    ids::OperatorId,
    state::{Change, Invitation, Operator, SESSION_PREFIX, Session, SessionChange, Voucher},
};

/// Both as for `warren ui`.
const LINK_TTL: Duration = Duration::from_mins(10);
const SESSION_TTL: Duration = Duration::from_hours(12);

pub(super) fn new_id(context: &Context) -> OperatorId {
    format!("{SESSION_PREFIX}{}", OperatorId::generate(&*context.environment)).as_str().into()
}

pub(super) fn shown(operator: &Operator) -> v1::Session {
    let session = operator.session.as_ref();
    v1::Session {
        id: operator.id.as_str().trim_start_matches(SESSION_PREFIX).to_owned(),
        name: operator.name.clone(),
        kind: session.map_or(SessionKind::Unspecified, |session| session.kind).into(),
        provider: match session.map(|session| &session.voucher) {
            Some(Voucher::Provider(name)) => name.clone(),
            _ => String::new(),
        },
        role: operator.grant.role.to_proto().into(),
        stacks: operator.grant.stack_names(),
        created_at: Some(operator.created_at.to_proto()),
        expires_at: operator.invited_until().or(operator.expires_at).map(Timestamp::to_proto),
        unused: operator.invitation.is_some(),
    }
}

/// Creates a page's session with the caller's name and grant, which the link's token opens. It does not outlast the caller.
pub(super) async fn create_link(context: &Context, caller: &Caller) -> Result<v1::CreateUiLinkResponse, Error> {
    let (state, now) = (context.store.read().await?, context.store.now());
    let off = || Error::Precondition("the shared web UI is off: an admin can run `warren ui enable`".to_owned());
    let host = state.ui_host().ok_or_else(off)?;
    let owner = state.operator(&caller.id.as_str().into());
    let owner_ends = owner.and_then(|owner| owner.expires_at);

    let secret = Secret::random()?;
    let voucher = if caller.is_root() { Voucher::Root } else { Voucher::Operator(caller.id.as_str().into()) };
    let operator = Operator {
        id: new_id(context),
        name: caller.name.clone(),
        created_at: now,
        invitation: Some(Invitation { hash: secret.hash(), expires_at: now.after(LINK_TTL), is_reusable: false }),
        grant: caller.grant.clone(),
        expires_at: owner_ends.into_iter().chain([now.after(SESSION_TTL)]).min(),
        session: Some(Session { kind: SessionKind::Page, voucher }),
    };
    let session = Some(shown(&operator));
    let change = SessionChange::Open { operator: Box::new(operator), provider: None, token: None };
    context.commit_once(String::new(), vec![Change::Session(change)]).await?;
    // Browsers do not send the fragment, so a preview of the link does not use it up.
    Ok(v1::CreateUiLinkResponse { url: format!("https://{host}/#token={}", secret.text()), session })
}
