//! Operators' roles: which methods each may call, and how permissions change and expire.

use serde_json::{Value, json};
use tonic::Streaming;

use super::*;

/// The methods that each role adds to those of the role before it, stated independently of the `.proto` files.
const VIEWER: &str = "
    Check Watch ServerReflectionInfo JoinCluster RequestCertificate ConfirmAuthorities GetCaller
    BeginSignIn CompleteSignIn CreateUiLink SignOut
    GetClusterInfo GetClusterHealth GetRevision GetNode ListNodes ListImages ListProblems ListIncidents GetIncident
    GetStack ListStacks ExportStack ListStackRevisions GetService ListServices GetRollout ListServiceRevisions
    ListBackups GetJob ListJobs GetContainer ListContainers WatchContainers GetSecretByName ListSecrets
    GetVolumeByName ListVolumes GetIngress ListIngresses GetTLSCertificate ListTLSCertificates
    StreamEvents StreamLogs StreamStats GetFindings GetHistory GetServiceMap ListServiceUsage CompareRevisions";
const DEPLOYER: &str = "
    Apply DeleteObjects DeleteStack RollbackStack Exec CheckBlobs PushBlob PutImage DeleteImage InspectImage
    CreateService UpdateService DeleteService RebalanceService ScaleService RestartService RestartContainers
    UpdateServiceImage SteerDeployment RollbackService CreateJob StartJob StopJob DeleteJob
    CreateSecret UpdateSecret DeleteSecret CreateIngress UpdateIngress DeleteIngress
    CreateVolume DeleteVolume BackupVolume RestoreVolume MoveVolume StartBackup RestoreBackup CancelBackup
    CreateTLSCertificate UpdateTLSCertificate RenewTLSCertificate DeleteTLSCertificate";
const ADMIN: &str = "
    CreateOperator UpdateOperator ListOperators DeleteOperator GenerateJoinToken ListJoinTokens RevokeJoinTokens
    ListSessions EndSessions PutIdentityProvider DeleteIdentityProvider GetSignInSettings
    UpdateCluster UpdateManager RemoveManager RotateAuthority SetLock GetUnlockKey Unlock Backup
    CreateNotifier ListNotifiers TestNotifier DeleteNotifier EnableBackups DisableBackups CheckBackups
    DeleteIncident AdoptVolume UpdateNode RemoveNode ListUnmovableContainers ReadBlob";

/// Reads a message from its JSON form.
pub(super) fn message<T: serde::de::DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).expect("a valid message")
}

impl Manager {
    async fn create_operator(&self, request: Value) -> Result<Token, Status> {
        let request: v1::CreateOperatorRequest = message(request);
        let made = OperatorsClient::new(self.root()).create_operator(request).await?;
        Ok(made.get_ref().token.parse().expect("a token"))
    }

    async fn update_operator(&self, request: Value) -> Result<v1::UpdateOperatorResponse, Status> {
        let request: v1::UpdateOperatorRequest = message(request);
        Ok(OperatorsClient::new(self.root()).update_operator(request).await?.into_inner())
    }

    async fn use_token(&self, token: &Token) -> Result<Credentials, Status> {
        let (joined, key) = self.come(token, &[]).await?;
        Ok(Credentials::new(&key.key_pem(), &joined.certificate, &joined.authorities).expect("credentials"))
    }

    /// Admits an operator that is named after its role.
    pub(super) async fn log_in_as(&self, role: &str, stacks: &[&str]) -> Credentials {
        let request = json!({"name": role, "role": format!("OPERATOR_ROLE_{}", role.to_uppercase()), "stacks": stacks});
        self.use_token(&self.create_operator(request).await.expect("created")).await.expect("admitted")
    }

    /// Starts a second manager, and waits until it knows an operator.
    pub(super) async fn add_follower(&self, operator: &Credentials) -> Self {
        let mut cluster = ClusterClient::new(self.root());
        let wanted = v1::GenerateJoinTokenRequest { role: v1::Role::Manager.into(), lifetime: None };
        let token = cluster.generate_join_token(wanted).await.expect("generated").into_inner().token;
        let (joined, key) = self.come(&token.parse().expect("a token"), &[]).await.expect("admitted");
        let directory = tempfile::tempdir().expect("a directory");
        formation::set_up_joined(&directory.path().join("data"), &joined, &key.key_pem()).expect("set up");
        let authority = Authority::from_pem(self.authority.certificate_pem(), &self.authority.key_pem());
        let (token, cluster) = (self.worker_token.clone(), self.cluster.clone());
        let follower = Self::serve(directory, token, authority.expect("an authority"), cluster).await;
        let caught_up = async {
            while whoami(&follower.dial(operator)).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), caught_up).await.expect("the follower catches up");
        follower
    }
}

async fn whoami(channel: &Channel) -> Result<v1::GetCallerResponse, Status> {
    Ok(OperatorsClient::new(channel.clone()).get_caller(v1::GetCallerRequest {}).await?.into_inner())
}

async fn follow_events(channel: &Channel) -> Streaming<v1::StreamEventsResponse> {
    let request = v1::StreamEventsRequest { follow: true, ..Default::default() };
    EventsClient::new(channel.clone()).stream_events(request).await.expect("allowed").into_inner()
}

async fn failure_of(mut events: Streaming<v1::StreamEventsResponse>) -> Status {
    loop {
        match tokio::time::timeout(Duration::from_secs(60), events.message()).await.expect("the stream ends") {
            Ok(event) => assert!(event.is_some(), "the stream has ended without an error"),
            Err(status) => return status,
        }
    }
}

#[track_caller]
fn assert_status(status: &Status, code: Code, words: &str) {
    assert!(status.code() == code && status.message().contains(words), "expected {words:?}: {status:?}");
}

#[tokio::test]
async fn every_method_needs_its_role_at_leader_and_follower() {
    let roles = [("viewer", VIEWER), ("deployer", DEPLOYER), ("admin", ADMIN)];
    let leader = Manager::start().await;
    let operators = [
        leader.log_in_as("viewer", &[]).await,
        leader.log_in_as("deployer", &["default"]).await,
        leader.log_in_as("admin", &[]).await,
    ];
    let follower = leader.add_follower(&operators[2]).await;
    for (rank, credentials) in operators.iter().enumerate() {
        let (own, channels) = (roles[rank].0, [leader.dial(credentials), follower.dial(credentials)]);
        for method in methods() {
            let name = method.rsplit('/').next().expect("a name");
            let needed = roles.iter().position(|(_, names)| names.split_whitespace().any(|it| it == name));
            let is_for_machines = [&MANAGERS[..], &NODES].concat().contains(&method.as_str());
            assert_eq!(needed.is_none(), is_for_machines, "{method} must be in one of the tables");
            let ending = match needed {
                Some(needed) if needed <= rank => None,
                Some(needed) => Some(format!(": it needs the role {}", roles[needed].0)),
                None => Some("may not call this".to_owned()),
            };
            for channel in &channels {
                let answer = call(channel, &method).await;
                let refusal = answer.as_ref().err().filter(|_| is_turned_away(&answer, Code::PermissionDenied));
                assert_eq!(refusal.is_some(), ending.is_some(), "{own} at {method}: {answer:?}");
                if let Some((message, ending)) = refusal.map(Status::message).zip(ending.as_deref()) {
                    assert!(message.starts_with(&format!("the role {own} may not ")), "{method}: {message}");
                    assert!(message.ends_with(ending) && !message.contains(name), "{method}: {message}");
                }
            }
        }
        for channel in &channels {
            assert_eq!(whoami(channel).await.expect("known").name, own);
        }
    }
    tokio::join!(follower.stop(), leader.stop());
}

#[tokio::test]
async fn a_demoted_admin_loses_streams_tokens_and_pending_calls() {
    let manager = Manager::start().await;
    let ada = manager.dial(&manager.log_in("ada").await);
    let wanted = v1::GenerateJoinTokenRequest { role: v1::Role::Worker.into(), lifetime: None };
    let token = ClusterClient::new(ada.clone()).generate_join_token(wanted).await.expect("allowed").into_inner().token;
    // This call is authorised now, and gets its message after the demotion.
    let (sender, delayed) = tokio::sync::mpsc::channel(1);
    let mut grpc = Grpc::new(ada.clone());
    grpc.ready().await.expect("connected");
    let pending = tokio::spawn(async move {
        let path = "/warren.v1.Operators/DeleteOperator".parse().expect("a path");
        let codec = ProstCodec::<v1::DeleteOperatorRequest, ()>::default();
        grpc.client_streaming(Request::new(ReceiverStream::new(delayed)), path, codec).await
    });
    let _ = manager.invite("bob").await;
    let events = follow_events(&ada).await;

    let demotion = json!({"operator": "ada", "role": "OPERATOR_ROLE_DEPLOYER", "stacks": ["shop", "default"]});
    assert_eq!(manager.update_operator(demotion).await.expect("updated").revoked_join_tokens, 1);
    sender
        .send(v1::DeleteOperatorRequest { operator: "bob".to_owned(), ..Default::default() })
        .await
        .expect("still open");
    drop(sender);
    assert_status(&pending.await.expect("it ends").expect_err("too late"), Code::PermissionDenied, "deployer");
    assert_status(&failure_of(events).await, Code::PermissionDenied, "changed to deployer of default, shop");
    let refused = manager.use_token(&token.parse().expect("a token")).await.expect_err("revoked");
    assert_status(&refused, Code::PermissionDenied, "revoked");

    // What an update does not name stays, so a lower role never gains stacks.
    for (update, role, stacks) in [
        (json!({"operator": "ada", "role": "OPERATOR_ROLE_VIEWER"}), v1::OperatorRole::Viewer, "default shop"),
        (json!({"operator": "ada", "allStacks": true}), v1::OperatorRole::Viewer, ""),
        (json!({"operator": "ada", "stacks": ["blog"]}), v1::OperatorRole::Viewer, "blog"),
        (json!({"operator": "ada", "role": "OPERATOR_ROLE_ADMIN"}), v1::OperatorRole::Admin, ""),
    ] {
        manager.update_operator(update).await.expect("updated");
        let caller = whoami(&ada).await.expect("known");
        assert_eq!((caller.role(), caller.stacks.join(" ").as_str()), (role, stacks));
    }
    manager.stop().await;
}

#[tokio::test]
async fn a_reusable_token_and_its_certificates_work_until_they_expire() {
    let manager = Manager::start().await;
    let ci = json!({"name": "ci", "role": "OPERATOR_ROLE_VIEWER", "reusable": true, "expiresIn": "3600s"});
    let token = manager.create_operator(ci.clone()).await.expect("created");
    let first = manager.dial(&manager.use_token(&token).await.expect("admitted"));
    let second = manager.dial(&manager.use_token(&token).await.expect("admitted again"));
    assert!(whoami(&second).await.expect("known").expires_at.is_some());
    assert_eq!(manager.create_operator(ci.clone()).await.expect_err("it exists").code(), Code::AlreadyExists);
    let events = follow_events(&first).await;
    let _ = manager.log_in("guest").await;

    // Nothing is written at the moment of the expiry, and the stream is idle.
    for operator in ["guest", "ci"] {
        manager.update_operator(json!({"operator": operator, "expiresIn": "2s"})).await.expect("updated");
    }
    for refused in [
        failure_of(events).await,
        whoami(&second).await.expect_err("expired"),
        call(&second, "/warren.v1.Cluster/RequestCertificate").await.expect_err("expired"),
        manager.use_token(&token).await.expect_err("expired"),
    ] {
        assert_status(&refused, Code::PermissionDenied, "the access of operator ci has expired");
    }

    // A new token for the same name revives no certificate.
    manager.use_token(&manager.create_operator(ci).await.expect("replaced")).await.expect("admitted");
    assert_status(&whoami(&first).await.expect_err("gone"), Code::PermissionDenied, "was removed");

    // Neither runners that are gone nor expired operators hold up a CA rotation.
    let _ = manager.log_in("ada").await;
    let mut cluster = ClusterClient::new(manager.root());
    cluster.rotate_authority(v1::RotateAuthorityRequest::default()).await.expect("begun");
    let info = cluster.get_cluster_info(v1::GetClusterInfoRequest {}).await.expect("answered").into_inner();
    let awaited = info.rotation.expect("in progress").waits_for;
    assert_eq!(Vec::from_iter(awaited.iter().filter_map(|it| it.strip_prefix("operator "))), ["ada"]);
    manager.stop().await;
}

#[tokio::test]
async fn a_temporary_admin_grants_no_access_but_can_take_it_away() {
    let manager = Manager::start().await;
    let token = manager.create_operator(json!({"name": "guest", "expiresIn": "3600s"})).await.expect("created");
    let guest = manager.dial(&manager.use_token(&token).await.expect("admitted"));
    let _ = manager.log_in_as("deployer", &["shop", "blog"]).await;
    let operators = || OperatorsClient::new(guest.clone());
    let update = async |request: Value| {
        operators().update_operator(message::<v1::UpdateOperatorRequest>(request)).await.map(drop)
    };
    let join_token = async |role: v1::Role| {
        let request = v1::GenerateJoinTokenRequest { role: role.into(), lifetime: None };
        ClusterClient::new(guest.clone()).generate_join_token(request).await.map(drop)
    };

    for outcome in [
        operators().create_operator(message::<v1::CreateOperatorRequest>(json!({"name": "heir"}))).await.map(drop),
        join_token(v1::Role::Manager).await,
        join_token(v1::Role::Worker).await,
        ClusterClient::new(guest.clone()).backup(v1::BackupRequest::default()).await.map(drop),
        update(json!({"operator": "guest", "expiresIn": "7200s"})).await,
        update(json!({"operator": "deployer", "role": "OPERATOR_ROLE_ADMIN"})).await,
        update(json!({"operator": "deployer", "stacks": ["shop", "billing"]})).await,
        update(json!({"operator": "deployer", "role": "OPERATOR_ROLE_VIEWER", "allStacks": true})).await,
    ] {
        assert_status(&outcome.expect_err("refused"), Code::PermissionDenied, "your own access expires");
    }
    update(json!({"operator": "deployer", "role": "OPERATOR_ROLE_VIEWER", "stacks": ["shop"]})).await.expect("demoted");
    manager.stop().await;
}

#[tokio::test]
async fn invalid_grants_create_no_operator() {
    let manager = Manager::start().await;
    for (mut request, why) in [
        (json!({"stacks": ["shop"]}), "stacks: an admin has all"),
        (json!({"role": "OPERATOR_ROLE_DEPLOYER"}), "stacks: a deployer needs"),
        (json!({"role": "OPERATOR_ROLE_VIEWER", "stacks": [""]}), "stacks: a name is empty"),
        (json!({"role": "OPERATOR_ROLE_VIEWER", "stacks": ["*"]}), "is not a stack's name"),
        (json!({"reusable": true}), "expires_in: is required"),
        (json!({"reusable": true, "expiresIn": "9s", "lifetime": "9s"}), "lifetime: a reusable token"),
        (json!({"expiresIn": "0s"}), "expires_in: must be between"),
        (json!({"expiresIn": "-5s"}), "expires_in: must be between"),
        (json!({"expiresIn": "40000000s"}), "expires_in: must be between"),
    ] {
        request["name"] = "ada".into();
        assert_status(&manager.create_operator(request).await.expect_err(why), Code::InvalidArgument, why);
    }
    let of_later_version = v1::CreateOperatorRequest { name: "ada".to_owned(), role: 9, ..Default::default() };
    let refused = OperatorsClient::new(manager.root()).create_operator(of_later_version).await;
    assert_status(&refused.expect_err("unknown"), Code::InvalidArgument, "role: must be");
    manager.stop().await;
}

#[tokio::test]
async fn a_viewer_polls_the_revision_only_while_there_is_a_quorum() {
    let leader = Manager::start().await;
    let viewer = leader.log_in_as("viewer", &[]).await;
    let mut cluster = ClusterClient::new(leader.dial(&viewer));
    let before = cluster.get_revision(v1::GetRevisionRequest {}).await.expect("answered").into_inner();
    let follower = leader.add_follower(&viewer).await;
    let both_vote = async {
        let voters = |info: v1::GetClusterInfoResponse| info.managers.iter().filter(|it| it.voter).count();
        while voters(cluster.get_cluster_info(v1::GetClusterInfoRequest {}).await.expect("answered").into_inner()) < 2 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), both_vote).await.expect("the follower votes");
    let after = cluster.get_revision(v1::GetRevisionRequest {}).await.expect("answered").into_inner();
    assert!(after.revision > before.revision && !after.leader.is_empty(), "{before:?}, then {after:?}");
    follower.stop().await;
    let refused = cluster.get_revision(v1::GetRevisionRequest {}).await.expect_err("no quorum");
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
    leader.stop().await;
}
