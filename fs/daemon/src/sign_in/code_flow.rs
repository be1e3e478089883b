//! The authorization code flow with PKCE, for the console. The page keeps all of its state, so any gateway can take any step.

use super::claims::Claims;
use super::fetch::{Fetch, form, read_secret};
use super::provider::{Provider, Published, REFRESH_PAUSE};
use super::token::Token;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use holdfast_objstore_s3::SignInRefusal::{self, InvalidToken, Unavailable, UnknownKey};
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;
use tokio::task::JoinSet;

#[derive(Deserialize)]
pub struct Begin {
    state: String,
    nonce: String,
    /// The SHA-256 of the verifier, in URL-safe base64.
    challenge: String,
}

/// It holds credentials, so it has no `Debug`.
#[derive(Deserialize)]
pub struct Finish {
    code: String,
    verifier: String,
    nonce: String,
}

pub struct Account {
    pub claims: Claims,
    /// Why the claims are only those of the ID token, although it lacks one that the rules read.
    pub userinfo_error: Option<String>,
}

impl Provider {
    fn redirect_uri(&self) -> String {
        format!("{}/_console/", self.settings.console_url.as_deref().unwrap_or_default())
    }

    /// The address at which the user signs in.
    pub async fn begin(self: &Arc<Self>, request: Begin) -> Result<String, SignInRefusal> {
        let published = self.published().await.map_err(Unavailable)?;
        let endpoint = published.endpoint("authorization_endpoint").map_err(Unavailable)?;
        let query = form(&[
            ("response_type", "code"),
            ("client_id", self.settings.audience.as_str()),
            ("redirect_uri", self.redirect_uri().as_str()),
            ("scope", self.settings.scopes.join(" ").as_str()),
            ("state", request.state.as_str()),
            ("nonce", request.nonce.as_str()),
            ("code_challenge", request.challenge.as_str()),
            ("code_challenge_method", "S256"),
        ]);
        Ok(format!("{endpoint}{}{query}", if endpoint.contains('?') { '&' } else { '?' }))
    }

    /// Exchanges the code for the user's claims. It asks the userinfo endpoint only if the ID token lacks one of `wanted`.
    pub async fn finish(self: &Arc<Self>, request: Finish, wanted: Vec<String>) -> Result<Account, SignInRefusal> {
        // Dropping the set cancels the exchange.
        let mut task = JoinSet::new();
        task.spawn_on(self.clone().exchange(request, wanted), &self.runtime);
        task.join_next().await.and_then(Result::ok).unwrap_or_else(|| Err(Unavailable("the gateway is stopping".into())))
    }

    async fn exchange(self: Arc<Self>, request: Finish, wanted: Vec<String>) -> Result<Account, SignInRefusal> {
        let published = self.published().await.map_err(Unavailable)?;
        let client = self.settings.audience.as_str();
        let secret = self.settings.client_secret_file.as_deref().map(|file| read_secret("client-secret-file", file));
        let secret = secret.transpose().map_err(Unavailable)?;
        let redirect_uri = self.redirect_uri();
        let mut fields: Vec<(&str, &str)> = vec![
            ("grant_type", "authorization_code"),
            ("code", request.code.as_str()),
            ("code_verifier", request.verifier.as_str()),
            ("redirect_uri", redirect_uri.as_str()),
        ];
        let accepts = |method| published.lists("token_endpoint_auth_methods_supported", method);
        let mut authorization = None;
        match secret.as_deref() {
            None => fields.push(("client_id", client)),
            Some(secret) if accepts("client_secret_post") && !accepts("client_secret_basic") => {
                fields.extend([("client_id", client), ("client_secret", secret)]);
            }
            Some(secret) => {
                let pair = format!("{}:{}", urlencoding::encode(client), urlencoding::encode(secret));
                authorization = Some(format!("Basic {}", STANDARD.encode(pair)));
            }
        }
        let url = published.endpoint("token_endpoint").map_err(Unavailable)?;
        let fetch = Fetch { url, ca_file: self.settings.ca_file.as_deref(), authorization, form: Some(form(&fields)) };
        let tokens = self.fetcher.json(fetch).await.map_err(|why| InvalidToken(format!("the code was not exchanged: {why}")))?;
        let id_token = tokens["id_token"].as_str().ok_or_else(|| InvalidToken("the provider has sent no ID token".into()))?;
        let mut claims = self.verify_fetched(&Token::parse(id_token)?).await?;
        if request.nonce.is_empty() || claims.text("nonce") != Some(request.nonce.as_str()) {
            return Err(InvalidToken("its nonce belongs to another sign-in".into()));
        }

        let mut userinfo_error = None;
        if let Some(access_token) = tokens["access_token"].as_str()
            && published.has("userinfo_endpoint")
            && !wanted.iter().all(|name| claims.has(name))
        {
            userinfo_error = self.userinfo(&published, access_token).await.and_then(|info| claims.complete(info)).err();
        }
        Ok(Account { claims, userinfo_error })
    }

    /// The answer is JSON, or a signed token if the client is registered for that.
    async fn userinfo(self: &Arc<Self>, published: &Published, access_token: &str) -> Result<Value, String> {
        let url = published.endpoint("userinfo_endpoint")?;
        let body = self.fetcher.body(self.request(url, Some(access_token))).await?;
        if let Ok(info) = serde_json::from_slice::<Value>(&body) {
            return Ok(info);
        }

        let text = String::from_utf8_lossy(&body);
        let refused = |why: SignInRefusal| format!("the userinfo is neither JSON nor a valid token: {why}");
        let token = Token::parse_userinfo(text.trim()).map_err(refused)?;
        Ok(self.verify_fetched(&token).await.map_err(refused)?.json().clone())
    }

    /// A code works only once, so the browser cannot try again. This waits for the next refresh, which no stranger can make it do.
    async fn verify_fetched(self: &Arc<Self>, token: &Token<'_>) -> Result<Claims, SignInRefusal> {
        let verified = self.verify_parsed(token).await;
        if !matches!(verified, Err(UnknownKey)) {
            return verified;
        }

        tokio::time::sleep(REFRESH_PAUSE).await;
        self.verify_parsed(token).await
    }
}
