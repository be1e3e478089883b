//! A template is a released request in which `"$field"` stands for a field of the typed request.
//!
//! `"$field:form"` also converts the value. A number is a filler that the receiver ignores. Everything else must match.

use crate::api;
use holdfast_objstore_proto::Code;
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;

const BACKUP_FILE: &str = "backup-file:";

fn hole(template: &Value) -> Option<(&str, &str)> {
    let hole = template.as_str()?.strip_prefix('$')?;
    Some(hole.split_once(':').unwrap_or((hole, "")))
}

pub fn fill(template: &Value, fields: &Value) -> Option<Value> {
    if let Value::Object(members) = template {
        return members.iter().map(|(key, inner)| Some((key.clone(), fill(inner, fields)?))).collect();
    }
    let Some((field, form)) = hole(template) else { return Some(template.clone()) };
    let value = fields.get(field)?;
    Some(match form {
        "duration" => json!(value.as_u64().map(Duration::from_millis)),
        "code" => json!(api::code(value.as_str()?).ok()?),
        "bit" => json!(u8::from(value.as_bool()?)),
        "drain" => json!(if value.as_bool()? { "undrain" } else { "drain" }),
        "file" => json!(format!("{BACKUP_FILE}{}", value.as_str()?)),
        _ => value.clone(),
    })
}

/// Adds the values of the holes to `fields`. `None` if the request does not match.
pub fn read(template: &Value, request: &Value, fields: &mut Value) -> Option<()> {
    if let (Value::Object(members), Value::Object(_)) = (template, request) {
        return members.iter().try_for_each(|(key, inner)| read(inner, &request[key], fields));
    }
    let Some((field, form)) = hole(template) else { return (template.is_number() || template == request).then_some(()) };
    fields[field] = match form {
        "duration" => json!(Option::<Duration>::deserialize(request).ok()?.map(api::milliseconds)),
        "code" => json!(Code::deserialize(request).ok()?.to_string()),
        "bit" => json!(request == 1),
        "drain" => (request == "drain" || request == "undrain").then(|| json!(request == "undrain"))?,
        "file" => json!(request.as_str()?.strip_prefix(BACKUP_FILE)?),
        _ => request.clone(),
    };
    Some(())
}
