//! The claims of a verified token.

use serde_json::{Map, Value};

/// OpenID Connect limits `sub` to this.
const USER_BYTES_MAX: usize = 255;
const SHOWN_CHARS_MAX: usize = 300;

/// A JSON object.
#[derive(Debug)]
pub struct Claims(Value);

/// Strings, numbers and booleans have a text.
pub(super) fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

/// A claim's value for a message.
pub(super) fn shown(value: &Value) -> String {
    let text = value.to_string();
    if text.chars().count() > SHOWN_CHARS_MAX { format!("{text:.SHOWN_CHARS_MAX$}...") } else { text }
}

impl Claims {
    pub(super) fn new(claims: Map<String, Value>) -> Self {
        Self(claims.into())
    }

    pub fn json(&self) -> &Value {
        &self.0
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0[name].as_str()
    }

    /// A name that starts with a slash is a JSON pointer. Anybody can enter any address, so `email` counts only if it is verified.
    pub(super) fn trusted(&self, name: &str) -> Result<Option<&Value>, String> {
        let value = if name.starts_with('/') { self.0.pointer(name) } else { self.0.get(name) };
        let is_verified = text_of(&self.0["email_verified"]).is_some_and(|flag| flag == "true");
        if matches!(name, "email" | "/email") && value.is_some() && !is_verified {
            return Err(format!("the provider has not verified the email address; email_verified is {}", shown(&self.0["email_verified"])));
        }
        Ok(value)
    }

    pub fn has(&self, name: &str) -> bool {
        matches!(self.trusted(name), Ok(Some(_)))
    }

    /// Empty if the claim is missing. A session's fields are split at newlines.
    pub fn user(&self, claim: &str) -> Result<String, String> {
        let user = self.trusted(claim)?.and_then(text_of).unwrap_or_default();
        let is_plain = |text: &str| text.len() <= USER_BYTES_MAX && !text.contains(char::is_control);
        if is_plain(&user) && self.text("sub").is_some_and(is_plain) {
            Ok(user)
        } else {
            Err(format!("the user's name has a control character, or more than {USER_BYTES_MAX} bytes"))
        }
    }

    /// Adds the claims from the userinfo endpoint that the token lacks.
    pub(super) fn complete(&mut self, info: Value) -> Result<(), String> {
        let (Value::Object(claims), Value::Object(mut info)) = (&mut self.0, info) else {
            return Err("the userinfo is no JSON object".into());
        };
        if info.get("sub") != claims.get("sub") {
            return Err("the userinfo is about another user".into());
        }
        // The flag holds only for the address beside it.
        if !claims.contains_key("email") {
            claims.remove("email_verified");
        } else if claims.get("email") != info.get("email") {
            info.remove("email_verified");
        }
        for (name, value) in info {
            claims.entry(name).or_insert(value);
        }
        Ok(())
    }
}
