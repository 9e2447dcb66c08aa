//! `warren version`.

use warren_telemetry::build::LONG_VERSION;

use crate::{
    client::ClientArguments,
    error::Error,
    output::{self, Format, say},
};

pub(crate) async fn run(client: &ClientArguments, format: Format) -> Result<(), Error> {
    let manager = match client.cluster().await {
        Ok(mut cluster) => cluster.get_cluster_info(warren_proto::v1::GetClusterInfoRequest {}).await.ok(),
        Err(_) => None,
    };
    let manager = manager.map(|info| info.into_inner().version);
    if !output::print_structured(format, &serde_json::json!({"warren": LONG_VERSION, "manager": manager}))? {
        say!("warren   {LONG_VERSION}");
        say!("manager  {}", manager.as_deref().unwrap_or("unavailable"));
    }
    Ok(())
}
