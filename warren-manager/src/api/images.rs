//! gRPC service `Images`: names, lists and deletes pushed images, and inspects any image.

mod imported;

use std::collections::BTreeSet;

use tonic::{Request, Response, Status};
use warren_image::Declarations;
use warren_proto::v1::{self, images_server};
use warren_registry::{Credentials, Error as RegistryError};
use warren_spec::{ImageName, Reference};

use super::{Context, Error, blobs::parse_digest, pages::page};
use crate::{
    admission::{digests::MAX_WAIT_INSPECTION, images::stored_login},
    blobs::{
        BlobError, BlobStore,
        documents::{self, DocumentSource as _},
    },
    confinement, lookup,
    messages::validate::{self, Invalid},
    state::{Change, Digest, ImageChange, NamedImage, State, Transaction},
};

/// Maximum length of a name: distribution's 255 characters for the repository, and room for a tag and a digest.
const MAX_NAME: usize = 512;

#[derive(Debug)]
pub(super) struct Images(pub(super) Context, pub(super) BlobStore);

impl Images {
    async fn write(&self, request_id: String, change: ImageChange) -> Result<(), Error> {
        validate::request_id(&request_id)?;
        self.0.store.transact(&Transaction { request_id, changes: vec![Change::Image(change)], origin: None }).await?;
        Ok(())
    }

    async fn put(&self, request: v1::PutImageRequest) -> Result<v1::PushedImage, Error> {
        let (image, digest) = (parse_name(&request.name)?, parse_digest(&request.digest)?);
        if matches!(image.reference(), Reference::Digest(named) if *named != request.digest) {
            return Err(Invalid::new("name", format!("has another digest than {digest}")).into());
        }
        // Fails early without a quorum.
        self.0.store.read().await?;
        let content = documents::content(&self.1, &digest).await.map_err(|error| match error {
            BlobError::Missing(_) => Error::Precondition(error.to_string()),
            error => error.into(),
        })?;
        self.1.replicate(&content.blobs).await?;
        let (name, named) = (image.to_string(), NamedImage { digest: digest.clone(), pushed_at: self.0.store.now() });
        self.write(String::new(), ImageChange::Put { name: name.clone(), digest, content }).await?;
        Ok(shown(&self.0.store.view(), &name, &named))
    }

    async fn delete(&self, request: v1::DeleteImageRequest) -> Result<(), Error> {
        let name = parse_name(&request.name)?.to_string();
        self.write(request.request_id, ImageChange::Delete(name)).await
    }

    async fn inspect_pushed(&self, digest: &Digest, architecture: &str) -> Result<Declarations, BlobError> {
        let read = async {
            let document = self.1.manifest(digest.as_str()).await?;
            documents::declarations(&self.1, document, architecture).await
        };
        tokio::time::timeout(MAX_WAIT_INSPECTION, read).await.unwrap_or(Err(BlobError::Copying))
    }

    fn credentials(
        &self,
        state: &State,
        image: &ImageName,
        request: &v1::InspectImageRequest,
    ) -> Result<Credentials, Error> {
        const FIELD: &str = "registry_secret";
        if request.registry_secret.is_empty() {
            return Ok(Credentials::Anonymous);
        }
        let mut login =
            stored_login(&self.0.admission, state, &lookup::stack(&request.stack)?, &request.registry_secret);
        if let Err(Error::Invalid(invalid)) = &mut login {
            invalid.field = FIELD.into();
        }
        Credentials::parse(&login?, image).map_err(|error| Invalid::new(FIELD, error.to_string()).into())
    }
}

#[warren_handlers::handlers]
impl images_server::Images for Images {
    async fn put_image(&self, request: Request<v1::PutImageRequest>) -> Result<Response<v1::PutImageResponse>, Status> {
        Ok(Response::new(v1::PutImageResponse { image: Some(self.put(request.into_inner()).await?) }))
    }

    async fn list_images(
        &self,
        request: Request<v1::ListImagesRequest>,
    ) -> Result<Response<v1::ListImagesResponse>, Status> {
        let request = request.into_inner();
        let state = self.0.store.read().await.map_err(Error::from)?;
        let (images, next_page_token) = page(
            visible_names(&state),
            |(name, _)| String::clone(name),
            (request.page_size, &request.page_token),
            |(name, named)| Ok(shown(&state, name, named)),
        )?;
        Ok(Response::new(v1::ListImagesResponse { images, next_page_token }))
    }

    async fn delete_image(
        &self,
        request: Request<v1::DeleteImageRequest>,
    ) -> Result<Response<v1::DeleteImageResponse>, Status> {
        self.delete(request.into_inner()).await?;
        Ok(Response::new(v1::DeleteImageResponse {}))
    }

    async fn inspect_image(
        &self,
        request: Request<v1::InspectImageRequest>,
    ) -> Result<Response<v1::InspectImageResponse>, Status> {
        let request = request.into_inner();
        let image = parse_name(&request.name)?;
        if let Some(grant) = confinement::current() {
            confinement::images::check_use(&grant, &image).map_err(Error::from)?;
        }
        let state = self.0.store.read().await.map_err(Error::from)?;
        let (pushed, architecture) = (state.pushed_digest(&image), node_architecture(&state));
        let inspected = if let Some(digest) = pushed {
            let declared = self.inspect_pushed(digest, architecture).await;
            declared.map(|declared| (digest.to_string(), declared)).map_err(|error| error.to_string())
        } else {
            let credentials = self.credentials(&state, &image, &request)?;
            let inspected = self.0.registries.inspect(&image, &credentials, architecture).await;
            if inspected.is_err()
                && let Some(imported) = imported::inspect(&self.0, &state, &image).await
            {
                return Ok(Response::new(imported));
            }
            match inspected {
                // Imported images have `localhost` as their registry.
                Err(error @ (RegistryError::NotFound { .. } | RegistryError::Unauthorized { .. }))
                    if image.registry() != "localhost" =>
                {
                    return Err(Status::not_found(error.to_string()));
                }
                inspected => inspected.map_err(|error| error.to_string()),
            }
        };
        Ok(Response::new(match inspected {
            Ok((digest, declared)) => v1::InspectImageResponse {
                unavailable: String::new(),
                digest,
                pushed: pushed.is_some(),
                imported: false,
                volumes: declared.volumes,
                tcp_ports: declared.tcp_ports.into_iter().map(u32::from).collect(),
            },
            Err(unavailable) => v1::InspectImageResponse { unavailable, ..Default::default() },
        }))
    }
}

/// Returns the names that belong to the caller's stacks, or that their services use. Whoever knows the digest of an
/// image can run it.
fn visible_names(state: &State) -> impl Iterator<Item = (&String, &NamedImage)> {
    let scope = lookup::Scope::visible();
    let services = state.services().filter(|it| it.spec.container.image_pushed && scope.includes(&it.stack));
    let images = services.filter_map(|it| it.spec.container.image.parse::<ImageName>().ok());
    let used: BTreeSet<_> = images.map(|image| image.to_string()).collect();
    let owner = |name: &str| confinement::images::owner(&name.parse().ok()?);
    state.image_names().filter(move |(name, _)| {
        scope.is_everything() || used.contains(*name) || owner(name).is_some_and(|stack| scope.includes(&stack))
    })
}

/// Returns the architecture of one of the nodes, the same one each time.
fn node_architecture(state: &State) -> &str {
    let first = state.nodes().map(|node| node.description.architecture.as_str()).min();
    warren_spec::architecture(first.unwrap_or(std::env::consts::ARCH))
}

fn parse_name(name: &str) -> Result<ImageName, Error> {
    if name.len() > MAX_NAME {
        return Err(Invalid::new("name", format!("is longer than {MAX_NAME} characters")).into());
    }
    name.parse::<ImageName>().map_err(|error| Invalid::new("name", error.to_string()).into())
}

fn shown(state: &State, name: &str, named: &NamedImage) -> v1::PushedImage {
    let content = state.image_content(named.digest.as_str());
    v1::PushedImage {
        name: name.to_owned(),
        digest: named.digest.to_string(),
        size_bytes: content.map_or(0, |content| content.size),
        architectures: content.map(|content| content.architectures.clone()).unwrap_or_default(),
        pushed_at: Some(named.pushed_at.to_proto()),
    }
}
