//! The settings of s3s, for both of its passes.

use super::authenticate::SESSION_TOKEN;
use s3s::S3;
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::S3ServiceBuilder;
use std::sync::{Arc, LazyLock};

static CONFIG: LazyLock<Arc<StaticConfigProvider>> = LazyLock::new(|| {
    let mut config = S3Config::default();
    // The parameter `x-id` must not choose the operation. Signature Version 2 does not cover it, and `routes` ignores it.
    config.operation_id_routing = false;
    // The first pass is a custom route that never reads the body. `ingest` limits the size of objects.
    config.custom_route_max_body_size = None;
    config.put_object_max_size = None;
    // The first pass adds `x-amz-date` to a request that is signed with `Date`. STS clients may leave their token unsigned.
    config.unsigned_amz_header_allowlist = vec!["x-amz-date".into(), SESSION_TOKEN.into()];
    Arc::new(StaticConfigProvider::new(Arc::new(config)))
});

pub fn builder(operations: impl S3) -> S3ServiceBuilder {
    let mut builder = S3ServiceBuilder::new(operations);
    builder.set_config(CONFIG.clone());
    builder
}
