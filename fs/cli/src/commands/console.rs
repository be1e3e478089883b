//! `holdfast console`: prints a link that signs a browser in.

use crate::args::Console;
use holdfast_fs_daemon::api;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

pub async fn run(args: Console) -> anyhow::Result<()> {
    let link = args.data.connect().await?.call(api::CreateConsoleLinkRequest {}).await?;
    let url = args.url.unwrap_or_else(|| for_browser(&link.url));
    let bucket = args.bucket.map_or(String::new(), |name| format!("&bucket={name}"));
    if let Err(e) = super::token::make_output_private() {
        tracing::warn!("other users may be able to read the link: {e}");
    }

    // A browser sends no fragment, so the secret reaches no log.
    println!("{url}/_console/#link={}{bucket}", link.secret);
    eprintln!("open the link within a minute; it works once");
    Ok(())
}

/// `url` has the address on which the process listens.
fn for_browser(url: &str) -> String {
    let Some((scheme, Ok(mut address))) = url.split_once("://").map(|(scheme, rest)| (scheme, rest.parse::<SocketAddr>())) else {
        return url.into();
    };
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    if scheme == "https" {
        eprintln!("note: if the certificate does not name {}, pass --url https://HOST:{}", address.ip(), address.port());
    } else if !address.ip().is_loopback() {
        eprintln!("note: sign-in needs HTTPS or localhost; use --tls-cert, or a tunnel and --url http://localhost:{}", address.port());
    }
    format!("{scheme}://{address}")
}
