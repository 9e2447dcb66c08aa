//! gRPC reflection. Its index takes megabytes and few clients ask for it, so the first call builds it.

use std::{
    convert::Infallible,
    sync::LazyLock,
    task::{Context, Poll},
};

use http::{Request, Response};
use tonic::{body::Body, server::NamedService, service::Routes};
use tonic_reflection::{pb::v1::server_reflection_server::SERVICE_NAME, server::Builder};
use tower::{Service, ServiceExt as _, util::Oneshot};

static SERVER: LazyLock<Routes> = LazyLock::new(|| {
    // The reflection service adds its own descriptors.
    let server = Builder::configure()
        .register_encoded_file_descriptor_set(warren_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1();
    server.map(Routes::new).inspect_err(|error| tracing::error!(%error, "reflection is not served")).unwrap_or_default()
});

#[derive(Clone, Copy, Debug)]
pub(super) struct Reflection;

impl NamedService for Reflection {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<Request<Body>> for Reflection {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Oneshot<Routes, Request<Body>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        SERVER.clone().oneshot(request)
    }
}
