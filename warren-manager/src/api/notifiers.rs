//! gRPC service `Notifiers`: creates, lists, tests and deletes notifiers.

use std::{ops::RangeInclusive, time::Duration};

use reqwest::Url;
use tonic::{Request, Response, Status};
use warren_proto::v1::{self, NotifierType, Severity, notifiers_server};
use warren_spec::Stack;

use super::{Context, Error};
use crate::{
    control::notifications::{parse_url, trust},
    ids::NotifierId,
    lookup,
    messages::validate::{Invalid, object_name},
    state::{Change, Ledger, Notifier, NotifierChange, Selection},
};

const MAX_NOTIFIERS: usize = 32;
const DEFAULT_INTERVAL: Duration = Duration::from_secs(60);
const INTERVALS: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(24 * 3600);

#[derive(Clone, Debug)]
pub(super) struct NotifiersApi(pub(super) Context);

/// Whether a URL has neither of the ways to sign in to ntfy, so that its topic is open to all who know its name.
fn is_anonymous(url: &Url) -> bool {
    url.password().is_none() && !url.query_pairs().any(|(name, _)| name == "auth")
}

fn selection(request: &v1::CreateNotifierRequest, url: &Url) -> Result<Selection, Invalid> {
    let parse = |name: &String| name.parse::<Stack>().map_err(|invalid| Invalid::new("stacks", invalid.to_string()));
    let severity = match Severity::try_from(request.severity) {
        Ok(Severity::Unspecified) => Severity::Warning,
        known => known.map_err(|_| Invalid::new("severity", "must be info, warning or critical"))?,
    };
    let stacks = request.stacks.iter().map(parse).collect::<Result<_, _>>()?;
    let is_public = request.r#type() == NotifierType::Ntfy && is_anonymous(url);
    Ok(Selection { stacks, severity, omits_log_lines: request.no_log_lines || is_public })
}

fn interval(request: &v1::CreateNotifierRequest) -> Result<Option<Duration>, Invalid> {
    if request.r#type() != NotifierType::Heartbeat {
        return request.interval.map_or(Ok(None), |_| Err(Invalid::new("interval", "is only for the type heartbeat")));
    }
    if !request.stacks.is_empty() || request.severity() != Severity::Unspecified {
        return Err(Invalid::new("type", "a heartbeat has no stacks and no severity"));
    }
    match request.interval.map_or(Ok(DEFAULT_INTERVAL), Duration::try_from) {
        Ok(interval) if INTERVALS.contains(&interval) => Ok(Some(interval)),
        _ => Err(Invalid::new("interval", "must be between 2 s and 24 h")),
    }
}

impl NotifiersApi {
    fn validate(&self, request: &v1::CreateNotifierRequest) -> Result<Notifier, Error> {
        object_name(&request.name)?;
        let kind = match NotifierType::try_from(request.r#type) {
            Ok(NotifierType::Unspecified) => NotifierType::Webhook,
            known => known.map_err(|_| Invalid::new("type", "must be webhook, slack, ntfy or heartbeat"))?,
        };
        let url = parse_url(&request.url).map_err(|why| Invalid::new("url", why))?;
        if kind == NotifierType::Ntfy && url.path() == "/" {
            return Err(Invalid::new("url", "must end with the topic, like https://ntfy.sh/TOPIC").into());
        }
        // It is stored as it is.
        if request.ca_certificates.contains("PRIVATE KEY") {
            return Err(Invalid::new("ca_certificates", "must not contain a private key").into());
        }
        trust(&request.ca_certificates).map_err(|error| Invalid::new("ca_certificates", error.to_string()))?;

        let id = NotifierId::generate(&*self.0.environment);
        Ok(Notifier {
            name: request.name.clone(),
            created_at: self.0.store.now(),
            kind,
            url: self.0.vault.seal_url(&id, url.as_str())?,
            host: url.host_str().unwrap_or_default().to_owned(),
            ca_certificates: request.ca_certificates.clone(),
            selection: selection(request, &url)?,
            interval: interval(request)?,
            ledger: Ledger::default(),
            id,
        })
    }

    async fn create(&self, request: v1::CreateNotifierRequest) -> Result<v1::Notifier, Error> {
        let notifier = self.validate(&request)?;
        let state = self.0.store.read().await?;
        if state.notifiers().filter(|other| other.name != request.name).count() >= MAX_NOTIFIERS {
            return Err(Error::Precondition(format!("a cluster can have {MAX_NOTIFIERS} notifiers: remove one first")));
        }
        self.0
            .commit_once(request.request_id, vec![Change::Notifier(NotifierChange::Create(Box::new(notifier)))])
            .await?;
        let stored = lookup::find::<Notifier>(&self.0.store.view(), &request.name)?;
        Ok(self.shown(&stored))
    }

    fn shown(&self, notifier: &Notifier) -> v1::Notifier {
        let attempt = self.0.notifications.last_attempt(&notifier.id);
        v1::Notifier {
            id: notifier.id.to_string(),
            name: notifier.name.clone(),
            created_at: Some(notifier.created_at.to_proto()),
            r#type: notifier.kind.into(),
            host: notifier.host.clone(),
            stacks: notifier.selection.stacks.iter().map(Stack::to_string).collect(),
            severity: notifier.selection.severity.into(),
            interval: notifier.interval.map(Into::into),
            no_log_lines: notifier.selection.omits_log_lines,
            pending: notifier.ledger.outbox.len() as u32,
            last_attempt_at: attempt.as_ref().map(|attempt| attempt.at.to_proto()),
            last_error: attempt.and_then(|attempt| attempt.error).unwrap_or_default(),
        }
    }
}

#[warren_handlers::handlers]
impl notifiers_server::Notifiers for NotifiersApi {
    async fn create_notifier(
        &self,
        request: Request<v1::CreateNotifierRequest>,
    ) -> Result<Response<v1::CreateNotifierResponse>, Status> {
        Ok(Response::new(v1::CreateNotifierResponse { notifier: Some(self.create(request.into_inner()).await?) }))
    }

    async fn list_notifiers(
        &self,
        _request: Request<v1::ListNotifiersRequest>,
    ) -> Result<Response<v1::ListNotifiersResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let mut notifiers: Vec<_> = state.notifiers().map(|notifier| self.shown(notifier)).collect();
        notifiers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Response::new(v1::ListNotifiersResponse { notifiers }))
    }

    async fn test_notifier(
        &self,
        request: Request<v1::TestNotifierRequest>,
    ) -> Result<Response<v1::TestNotifierResponse>, Status> {
        let state = self.0.store.read().await.map_err(super::status)?;
        let notifier = lookup::find::<Notifier>(&state, &request.get_ref().notifier)?;
        self.0
            .notifications
            .test(&notifier)
            .await
            .map_err(|why| Error::Precondition(format!("cannot deliver to {why}")))?;
        Ok(Response::new(v1::TestNotifierResponse {}))
    }

    async fn delete_notifier(
        &self,
        request: Request<v1::DeleteNotifierRequest>,
    ) -> Result<Response<v1::DeleteNotifierResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(super::status)?;
        if !state.is_applied(&request.request_id) {
            let id = lookup::find::<Notifier>(&state, &request.notifier)?.id.clone();
            self.0.commit_once(request.request_id, vec![Change::Notifier(NotifierChange::Delete(id))]).await?;
        }
        Ok(Response::new(v1::DeleteNotifierResponse {}))
    }
}
