//! Calls methods by name, with their messages as JSON.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::{StreamExt as _, TryStreamExt as _, future::LocalBoxFuture};
use prost::Message;
use serde::{Serialize, de::DeserializeOwned};
use tonic::{Request, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;
use warren_proto::Method;

use super::*;

pub(super) struct Client(pub(super) Channel);

impl Client {
    pub(super) async fn log_in(host: &Host, role: OperatorRole, stack: &str) -> Self {
        let (name, stacks) = (format!("operator-{}-{stack}", i32::from(role)), vec![stack.to_owned()]);
        Self(
            host.add_operator(v1::CreateOperatorRequest { name, role: role.into(), stacks, ..Default::default() })
                .await,
        )
    }

    /// Returns the array of responses.
    pub(super) async fn call(&self, method: &str, request: Value) -> Result<Value, Status> {
        macro_rules! by_type {
            ($($request:ident => $response:ident,)*) => {
                match format!("{method}Request").replace("TLS", "Tls").as_str() {
                    $(stringify!($request) => self.typed::<v1::$request, v1::$response>(method, request),)*
                    other => panic!("{other} is not listed"),
                }
            };
        }
        let responses = by_type! {
            ApplyRequest => Plan,
            BackupVolumeRequest => BackupVolumeResponse,
            CompareRevisionsRequest => CompareRevisionsResponse,
            CancelBackupRequest => CancelBackupResponse,
            CreateIngressRequest => CreateIngressResponse,
            CreateJobRequest => CreateJobResponse,
            CreateSecretRequest => CreateSecretResponse,
            CreateServiceRequest => CreateServiceResponse,
            CreateTlsCertificateRequest => CreateTlsCertificateResponse,
            CreateVolumeRequest => CreateVolumeResponse,
            DeleteImageRequest => DeleteImageResponse,
            DeleteIngressRequest => DeleteIngressResponse,
            DeleteJobRequest => DeleteJobResponse,
            DeleteObjectsRequest => Plan,
            DeleteSecretRequest => DeleteSecretResponse,
            DeleteServiceRequest => DeleteServiceResponse,
            DeleteStackRequest => Plan,
            DeleteTlsCertificateRequest => DeleteTlsCertificateResponse,
            DeleteVolumeRequest => DeleteVolumeResponse,
            ExecRequest => ExecResponse,
            ExportStackRequest => ExportStackResponse,
            GetClusterHealthRequest => GetClusterHealthResponse,
            GetContainerRequest => GetContainerResponse,
            GetFindingsRequest => GetFindingsResponse,
            GetHistoryRequest => GetHistoryResponse,
            GetIngressRequest => GetIngressResponse,
            GetJobRequest => GetJobResponse,
            GetRolloutRequest => Rollout,
            GetSecretByNameRequest => GetSecretByNameResponse,
            GetServiceMapRequest => GetServiceMapResponse,
            GetServiceRequest => GetServiceResponse,
            GetStackRequest => GetStackResponse,
            GetTlsCertificateRequest => GetTlsCertificateResponse,
            GetVolumeByNameRequest => GetVolumeByNameResponse,
            InspectImageRequest => InspectImageResponse,
            ListBackupsRequest => ListBackupsResponse,
            ListContainersRequest => ListContainersResponse,
            ListImagesRequest => ListImagesResponse,
            ListIngressesRequest => ListIngressesResponse,
            ListJobsRequest => ListJobsResponse,
            ListProblemsRequest => ListProblemsResponse,
            ListSecretsRequest => ListSecretsResponse,
            ListServiceRevisionsRequest => ListServiceRevisionsResponse,
            ListServiceUsageRequest => ListServiceUsageResponse,
            ListServicesRequest => ListServicesResponse,
            ListStackRevisionsRequest => ListStackRevisionsResponse,
            ListStacksRequest => ListStacksResponse,
            ListTlsCertificatesRequest => ListTlsCertificatesResponse,
            ListVolumesRequest => ListVolumesResponse,
            MoveVolumeRequest => MoveVolumeResponse,
            PushBlobRequest => PushBlobResponse,
            PutImageRequest => PutImageResponse,
            RebalanceServiceRequest => RebalanceServiceResponse,
            RenewTlsCertificateRequest => RenewTlsCertificateResponse,
            RestartContainersRequest => RestartContainersResponse,
            RestartServiceRequest => UpdateServiceResponse,
            RestoreBackupRequest => RestoreBackupResponse,
            RestoreVolumeRequest => RestoreVolumeResponse,
            RollbackServiceRequest => RollbackServiceResponse,
            RollbackStackRequest => RollbackStackResponse,
            ScaleServiceRequest => UpdateServiceResponse,
            StartBackupRequest => StartBackupResponse,
            StartJobRequest => StartJobResponse,
            SteerDeploymentRequest => SteerDeploymentResponse,
            StopJobRequest => StopJobResponse,
            StreamEventsRequest => StreamEventsResponse,
            StreamLogsRequest => StreamLogsResponse,
            StreamStatsRequest => StreamStatsResponse,
            UpdateIngressRequest => UpdateIngressResponse,
            UpdateSecretRequest => UpdateSecretResponse,
            UpdateServiceImageRequest => UpdateServiceResponse,
            UpdateServiceRequest => UpdateServiceResponse,
            UpdateTlsCertificateRequest => UpdateTlsCertificateResponse,
            WatchContainersRequest => WatchContainersResponse,
        };
        responses.await
    }

    /// Returns the first response of a call that must succeed.
    pub(super) async fn get(&self, method: &str, request: Value) -> Value {
        self.call(method, request).await.expect(method)[0].clone()
    }

    pub(super) async fn apply(&self, stack: &str, objects: &[Value]) -> Result<Value, Status> {
        self.call("Apply", json!({"stack": stack, "objects": objects})).await
    }

    /// Pushes an image. A name that ends with `@` gets the digest, which is returned.
    pub(super) async fn push(&self, name: &str, content: &str) -> Result<Value, Status> {
        let blob = async |document: Value| {
            let text = document.to_string();
            let (digest, size) = (warren_image::digest(text.as_bytes()), text.len());
            self.get("PushBlob", json!({"digest": digest, "size": size, "data": BASE64_STANDARD.encode(text)})).await;
            json!({"digest": digest, "size": size})
        };
        let (config, layer) = (blob(json!({"os": "linux", "architecture": "amd64"})).await, blob(json!(content)).await);
        let digest = blob(json!({"schemaVersion": 2, "config": config, "layers": [layer]})).await["digest"].take();
        let name = name.replace('@', &format!("@{}", digest.as_str().expect("a digest")));
        self.call("PutImage", json!({"name": name, "digest": digest})).await.map(|_| digest)
    }

    fn typed<Q, R>(&self, method: &str, request: Value) -> LocalBoxFuture<'static, Result<Value, Status>>
    where
        Q: Message + DeserializeOwned + 'static,
        R: Message + Default + Serialize + 'static,
    {
        let path = Method::ALL.iter().find(|it| it.path.ends_with(&format!("/{method}"))).expect("a method").path;
        let request = Request::new(serde_json::from_value::<Q>(request).expect(method));
        // These streams have no end.
        let count = if matches!(method, "StreamStats" | "WatchContainers") { 0 } else { usize::MAX };
        let mut grpc = Grpc::new(self.0.clone());
        Box::pin(async move {
            grpc.ready().await.expect("a channel");
            let responses =
                grpc.server_streaming(request, path.parse().expect("a path"), ProstCodec::<Q, R>::default());
            let responses: Vec<R> = responses.await?.into_inner().take(count).try_collect().await?;
            Ok(json!(responses))
        })
    }
}
