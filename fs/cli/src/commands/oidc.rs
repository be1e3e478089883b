//! `holdfast oidc check`: what a gateway would make of a rules file and of a token.

use crate::args::Oidc;
use crate::table::printable;
use anyhow::{Error, ensure};
use holdfast_fs_daemon::sign_in::{Claims, Fetcher, Provider, Rules, read_secret};
use std::path::Path;
use std::sync::Arc;

pub async fn run(Oidc::Check { file, token_file }: Oidc) -> anyhow::Result<()> {
    let rules = Rules::read(&file)?;
    let token_file = token_file.as_deref().map(|file| if file == Path::new("-") { Path::new("/dev/stdin") } else { file });
    let token = token_file.map(|file| read_secret("--token-file", file)).transpose().map_err(Error::msg)?;
    ensure!(!rules.providers.is_empty(), "{} names no provider", file.display());
    let fetcher = Arc::new(Fetcher::default());
    let mut failed = Vec::new();
    let mut has_match = false;
    for (name, settings) in &rules.providers {
        let provider = Provider::new(settings.clone(), fetcher.clone(), tokio::runtime::Handle::current());
        let secret = settings.client_secret_file.as_deref().map(|file| read_secret("client-secret-file", file)).transpose();
        match secret.and(provider.published().await) {
            Ok(published) => println!("provider {name}: {} signing keys", published.keys.len()),
            Err(why) => {
                println!("provider {name}: {}", printable(&why));
                failed.push(name.as_str());
                continue;
            }
        }
        if let Some(url) = &settings.console_url {
            println!("provider {name}: register the redirect URI {url}/_console/");
        }
        let Some(token) = &token else { continue };
        match provider.verify(token).await {
            Ok(claims) => has_match |= report_roles(&rules, name, &claims),
            Err(why) => println!("provider {name}: {why}"),
        }
    }
    ensure!(failed.is_empty(), "these providers are unusable: {}", failed.join(", "));
    ensure!(token.is_none() || has_match, "no role matches the token");
    Ok(())
}

/// Returns whether a role matches.
fn report_roles(rules: &Rules, provider: &str, claims: &Claims) -> bool {
    println!("claims: {}", printable(&claims.json().to_string()));
    let mut has_match = false;
    for (name, role) in rules.roles.iter().filter(|(_, role)| role.provider == provider) {
        match role.admits(claims).and_then(|()| claims.user(&rules.providers[provider].user_claim)) {
            Ok(user) => {
                println!("role {name}: matches, as the user {user:?}");
                has_match = true;
            }
            Err(why) => println!("role {name}: {why}"),
        }
    }
    has_match
}
