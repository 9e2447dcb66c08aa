//! Pushed images.

use warren_proto::v1;
use warren_spec::{ImageName, InvalidImageName};

use crate::{
    client::{ClientArguments, all_pages},
    error::Error,
};

pub(crate) fn parse_name(name: &str) -> Result<ImageName, Error> {
    name.parse().map_err(|error: InvalidImageName| Error::Usage(error.to_string()))
}

pub(crate) async fn list(client: &ClientArguments) -> Result<Vec<v1::PushedImage>, Error> {
    let mut api = client.images().await?;
    all_pages(async |page_token| {
        let request = v1::ListImagesRequest { page_size: 0, page_token };
        let page = api.list_images(request).await?.into_inner();
        Ok((page.images, page.next_page_token))
    })
    .await
}
