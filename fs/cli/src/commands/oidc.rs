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
        match provider.check_files().and(provider.published().await) {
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
            Err(why) => println!("provider {name}: {}", printable(&why.to_string())),
        }
        if let Some(warning) = provider.client_warning() {
            println!("provider {name}: warning: {}", printable(&warning));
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
        match role.admit(name, &rules.providers[provider], claims) {
            Ok(signed_in) => {
                println!("role {name}: matches, as the user {:?}", signed_in.user);
                if let Err(why) = signed_in.variable()
                    && role.key.is_some()
                {
                    println!("role {name}: warning: ${{oidc:user}} allows nothing, because {why}; choose another user-claim");
                }
                has_match = true;
            }
            Err(why) => println!("role {name}: {}", printable(&why)),
        }
    }
    has_match
}
