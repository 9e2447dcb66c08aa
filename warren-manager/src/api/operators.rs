//! gRPC service `Operators`: creates, lists, updates and deletes operators.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tonic::{Request, Response, Status};
use warren_proto::v1::{self, operators_server};
use warren_spec::Stack;

use super::{Context, Error, pages::page};
use crate::{
    access::signing::{self, Invited},
    caller::Caller,
    clock::Timestamp,
    ids::OperatorId,
    lookup,
    messages::validate::{Invalid, object_name},
    state::{Change, Grant, Invitation, Operator, OperatorRole, State},
    store,
};

/// The longest time for which an operator that expires is created or extended.
const MAX_EXPIRY: Duration = Duration::from_secs(366 * 24 * 3600);
/// Maximum number of stacks in a grant, which every call of its operator copies.
const MAX_STACKS: usize = 256;

#[derive(Clone, Debug)]
pub(super) struct Operators(pub(super) Context);

fn shown(operator: &Operator) -> v1::Operator {
    v1::Operator {
        id: operator.id.to_string(),
        name: operator.name.clone(),
        created_at: Some(operator.created_at.to_proto()),
        invited_until: operator.invited_until().map(Timestamp::to_proto),
        role: operator.grant.role.to_proto().into(),
        stacks: operator.grant.stack_names(),
        expires_at: operator.expires_at.map(Timestamp::to_proto),
        reusable: operator.has_reusable_token(),
    }
}

/// Reads a request's role. One that only a later version knows must not fall back to the default, which is admin.
pub(super) fn role(number: i32) -> Result<Option<OperatorRole>, Invalid> {
    let known = v1::OperatorRole::try_from(number);
    known.map(OperatorRole::from_proto).map_err(|_| Invalid::new("role", "must be viewer, deployer or admin"))
}

pub(super) fn grant(role: OperatorRole, names: &[String]) -> Result<Grant, Invalid> {
    let parse = |name: &String| match name.as_str() {
        "" => Err(Invalid::new("stacks", "a name is empty: the default stack is called `default`")),
        name => name.parse::<Stack>().map_err(|invalid| Invalid::new("stacks", invalid.to_string())),
    };
    let stacks: BTreeSet<_> = names.iter().map(parse).collect::<Result<_, _>>()?;
    match (role, stacks.len()) {
        (OperatorRole::Admin, 1..) => {
            Err(Invalid::new("stacks", "an admin has all: choose the role viewer or deployer"))
        }
        (OperatorRole::Deployer, 0) => Err(Invalid::new("stacks", "a deployer needs at least one stack")),
        (_, ..=MAX_STACKS) => Ok(Grant { role, stacks }),
        _ => Err(Invalid::new("stacks", format!("must be at most {MAX_STACKS}"))),
    }
}

/// Finds an operator that is no session.
fn find(state: &State, reference: &str) -> Result<Arc<Operator>, Error> {
    let found = Some(lookup::find::<Operator>(state, reference)?).filter(|found| found.session.is_none());
    found.ok_or_else(|| Error::NotFound { kind: "operator", name: reference.to_owned() })
}

fn expiry(now: Timestamp, expires_in: Option<pbjson_types::Duration>) -> Result<Option<Timestamp>, Invalid> {
    match expires_in.map(Duration::try_from) {
        None => Ok(None),
        Some(Ok(left)) if (Duration::from_secs(1)..=MAX_EXPIRY).contains(&left) => Ok(Some(now.after(left))),
        Some(_) => Err(Invalid::new("expires_in", "must be between 1 s and 366 days")),
    }
}

/// Returns the number of valid join tokens that an operator has created, and the operators, by name.
fn issued_by(state: &State, id: &OperatorId, now: Timestamp) -> (u32, Vec<v1::Operator>) {
    let tokens = state.tokens_issued_by(id).filter(|token| token.expires_at > now).count();
    let mut invited: Vec<_> = state.operators_invited_by(id).map(|operator| shown(operator)).collect();
    invited.sort_by(|a, b| a.name.cmp(&b.name));
    (u32::try_from(tokens).unwrap_or(u32::MAX), invited)
}

impl Operators {
    async fn create(&self, request: v1::CreateOperatorRequest) -> Result<v1::CreateOperatorResponse, Error> {
        object_name(&request.name)?;
        if request.name == "root" {
            return Err(Invalid::new("name", "\"root\" is reserved for root on a manager's machine").into());
        }
        let grant = grant(role(request.role)?.unwrap_or(OperatorRole::Admin), &request.stacks)?;
        let (state, now) = (self.0.store.read().await?, self.0.environment.now());
        let access_ends = expiry(now, request.expires_in)?;
        let Invited { token, hash, expires_at } = signing::invite(&state, &self.0.vault, now, request.lifetime)?;
        let expires_at = match (request.reusable, request.lifetime) {
            (false, _) => expires_at,
            (true, None) => {
                access_ends.ok_or_else(|| Invalid::new("expires_in", "is required for a reusable token"))?
            }
            (true, Some(_)) => {
                return Err(Invalid::new("lifetime", "a reusable token expires with its operator").into());
            }
        };
        // An operator or an invitation that has expired can be issued again. So can one whose token was in a lost
        // response: only its hash is stored.
        let is_repeated = state.is_applied(&request.request_id);
        let late = state.operator_named(&request.name).filter(|known| {
            let has_expired = known.has_expired(now) || known.invited_until().is_some_and(|until| until <= now);
            has_expired || (is_repeated && known.invitation.is_some())
        });
        let again = late.map(|known| Change::DeleteOperator { id: known.id.clone() });
        let operator = Operator {
            id: OperatorId::generate(&*self.0.environment),
            name: request.name,
            created_at: now,
            invitation: Some(Invitation { hash, expires_at, is_reusable: request.reusable }),
            grant,
            expires_at: access_ends,
            session: None,
        };
        let answer = shown(&operator);
        let id = operator.id.clone();
        let request_id = if is_repeated { String::new() } else { request.request_id };
        self.0.commit_once(request_id, again.into_iter().chain([Change::CreateOperator(operator)]).collect()).await?;
        if self.0.store.view().operator(&id).is_none() {
            // An earlier attempt was committed meanwhile. The client's next one replaces its token.
            return Err(store::Error::from(warren_raft::Error::Unknown).into());
        }
        let managers = self.0.store.raft().status().members.into_iter().map(|member| member.address).collect();
        Ok(v1::CreateOperatorResponse { operator: Some(answer), token, managers })
    }

    async fn update(
        &self,
        state: &State,
        request: v1::UpdateOperatorRequest,
    ) -> Result<v1::UpdateOperatorResponse, Error> {
        if request.all_stacks && !request.stacks.is_empty() {
            return Err(Invalid::new("all_stacks", "cannot be combined with stacks").into());
        }
        let (known, now) = (find(state, &request.operator)?, self.0.environment.now());
        let role = role(request.role)?.unwrap_or(known.grant.role);
        let keeps_stacks = request.stacks.is_empty() && !request.all_stacks && role != OperatorRole::Admin;
        let stacks = if keeps_stacks { known.grant.stack_names() } else { request.stacks };
        let (from, to, expires_at) = (known.grant.clone(), grant(role, &stacks)?, expiry(now, request.expires_in)?);
        let is_demoted = from.is_admin() && !to.is_admin();
        let (revoked_join_tokens, invited) =
            if is_demoted { issued_by(state, &known.id, now) } else { (0, Vec::new()) };
        if from != to || expires_at.is_some() {
            let update = Change::UpdateOperator { id: known.id.clone(), from, to, expires_at };
            self.0.commit_once(request.request_id, vec![update]).await?;
        }
        let operator = self.0.store.view().operator(&known.id).map(|operator| shown(operator));
        Ok(v1::UpdateOperatorResponse { operator, revoked_join_tokens, invited })
    }

    async fn delete(
        &self,
        state: &State,
        request: v1::DeleteOperatorRequest,
    ) -> Result<v1::DeleteOperatorResponse, Error> {
        if state.is_applied(&request.request_id) {
            return Ok(v1::DeleteOperatorResponse::default());
        }
        let id = find(state, &request.operator)?.id.clone();
        let (revoked_join_tokens, invited) = issued_by(state, &id, self.0.environment.now());
        self.0.commit_once(request.request_id, vec![Change::DeleteOperator { id }]).await?;
        Ok(v1::DeleteOperatorResponse { revoked_join_tokens, invited })
    }

    /// Reads the state, if the caller still has its grant there. A call is authorised before its message arrives, which
    /// an admin could hold back to undo a later demotion.
    async fn read_for(&self, caller: &Caller) -> Result<State, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        caller.check_grant(&state, self.0.environment.now())?;
        Ok(state)
    }
}

#[warren_handlers::handlers]
impl operators_server::Operators for Operators {
    async fn create_operator(
        &self,
        request: Request<v1::CreateOperatorRequest>,
    ) -> Result<Response<v1::CreateOperatorResponse>, Status> {
        Ok(Response::new(self.create(request.into_inner()).await?))
    }

    async fn list_operators(
        &self,
        request: Request<v1::ListOperatorsRequest>,
    ) -> Result<Response<v1::ListOperatorsResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        let mut operators: Vec<_> = state.operators().filter(|it| it.session.is_none()).cloned().collect();
        operators.sort_by(|a, b| a.name.cmp(&b.name));
        let key = |operator: &Arc<Operator>| operator.name.clone();
        let (operators, next_page_token) =
            page(operators, key, (request.page_size, &request.page_token), |operator| Ok(shown(&operator)))?;
        Ok(Response::new(v1::ListOperatorsResponse { operators, next_page_token }))
    }

    async fn update_operator(
        &self,
        request: Request<v1::UpdateOperatorRequest>,
    ) -> Result<Response<v1::UpdateOperatorResponse>, Status> {
        let state = self.read_for(Caller::of(&request)?).await?;
        Ok(Response::new(self.update(&state, request.into_inner()).await?))
    }

    async fn get_caller(
        &self,
        request: Request<v1::GetCallerRequest>,
    ) -> Result<Response<v1::GetCallerResponse>, Status> {
        let caller = Caller::of(&request)?;
        let expires_at = caller.check_grant(&self.0.store.view(), self.0.environment.now())?;
        Ok(Response::new(v1::GetCallerResponse {
            name: caller.name.clone(),
            role: caller.grant.role.to_proto().into(),
            stacks: caller.grant.stack_names(),
            expires_at: expires_at.map(Timestamp::to_proto),
        }))
    }

    async fn delete_operator(
        &self,
        request: Request<v1::DeleteOperatorRequest>,
    ) -> Result<Response<v1::DeleteOperatorResponse>, Status> {
        let state = self.read_for(Caller::of(&request)?).await?;
        Ok(Response::new(self.delete(&state, request.into_inner()).await?))
    }
}
