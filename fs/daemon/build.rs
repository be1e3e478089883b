//! Generates the messages of the `.proto` files, and the list of the administration API's methods.

use prost_build::{Config, Service, ServiceGenerator};

const API: &str = "holdfast.api.v1";

/// Fields that the JSON output leaves out when they are absent. Other absent fields are null.
const OMITTED_IF_ABSENT: [&str; 7] =
    ["Bucket.warning", "Bucket.reencoding", "Key.secret_key", "Key.policy", "Scope.prefix", "Scope.mounts_only", "Scope.root_squash"];
/// Fields that travel beside the JSON of `Admin/Meta`.
const BULK_DATA: [&str; 2] = ["BeginBackupReply.data", "ReadBackupReply.data"];

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=proto");
    let mut config = Config::new();
    config.service_generator(Box::new(Methods));
    config.type_attribute(".holdfast", "#[derive(serde::Serialize, serde::Deserialize)]");
    config.message_attribute(".holdfast", "#[serde(default)]");
    config.message_attribute(format!(".{API}.BucketNames"), "#[serde(transparent)]");
    for field in OMITTED_IF_ABSENT {
        config.field_attribute(format!(".{API}.{field}"), r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    }
    for field in ["raw_path", "raw_from", "FileVersion.outcome", "Bucket.device_class", "Bucket.fast_class", "Bucket.class_warning"] {
        config.field_attribute(field, r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    }
    for field in ["FileVersion.nearest", "FileVersion.reason", "Bucket.versions", "Quota.versions"] {
        config.field_attribute(format!(".{API}.{field}"), r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    }
    for field in ["Event.caller", "FileVersion.caller"] {
        config.field_attribute(format!(".{API}.{field}"), r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    }
    for field in ["uid", "key", "signed_in", "host", "token", "token_name"] {
        config.field_attribute(format!(".{API}.ChangeCaller.{field}"), r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    }
    config.field_attribute(format!(".{API}.Bucket.marks"), r#"#[serde(skip_serializing_if = "Vec::is_empty")]"#);
    // An older `key create --import` refuses these fields, so only the keys that need them have them.
    for field in ["Key.link", "Key.expires_ns", "Key.last_used_ns"] {
        config.field_attribute(format!(".{API}.{field}"), r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    }
    config.field_attribute(format!(".{API}.Key.disabled"), r#"#[serde(skip_serializing_if = "std::ops::Not::not")]"#);
    config.field_attribute(format!(".{API}.Limits.live_only"), r#"#[serde(skip_serializing_if = "Option::is_none")]"#);
    for field in BULK_DATA {
        config.field_attribute(format!(".{API}.{field}"), "#[serde(skip)]");
    }
    config.bytes([format!(".{API}.ReplicateReply.message")]);
    config.compile_protos(&["proto/administration.proto", "proto/admin.proto"], &["proto"])
}

/// Implements `api::Rpc` for each request, and defines `with_requests!`, which passes the names of all requests to another macro.
struct Methods;

impl ServiceGenerator for Methods {
    fn generate(&mut self, service: Service, code: &mut String) {
        if service.package != API {
            return;
        }
        for method in &service.methods {
            let (request, reply) = (&method.input_type, &method.output_type);
            let path = format!("/{API}.{}/{}", service.proto_name, method.proto_name);
            *code += &format!("super::rpc!({path:?}, protobuf {request} => protobuf {reply});\n");
        }
        let requests = Vec::from_iter(service.methods.iter().map(|method| format!("$crate::api::{}", method.input_type))).join(", ");
        *code += &format!("macro_rules! with_requests {{ ($then:ident) => {{ $then!({requests}) }}; }} pub(crate) use with_requests;\n");
    }
}
