//! The arguments of `holdfast console`.

use super::DataDir;
use super::snapshot::bucket;
use clap::Args;

#[derive(Args)]
#[command(
    after_help = "Examples:\n  holdfast console --data ./data\n  holdfast console --url https://console.example.com --data ./data\n\nThe link works once, within a minute. It gives the rights of the root key and of administration for twelve hours."
)]
pub struct Console {
    /// The address at which the browser reaches this node's console, if it has a host name, a proxy or a tunnel [default: that of --console]
    #[arg(long, value_name = "URL", value_parser = origin)]
    pub url: Option<String>,
    /// Open the files of this bucket
    #[arg(long, value_name = "NAME", value_parser = plain_bucket)]
    pub bucket: Option<String>,
    #[command(flatten)]
    pub data: DataDir,
}

pub(super) fn origin(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('/').trim_end_matches("/_console").to_ascii_lowercase();
    let host = text.strip_prefix("https://").or(text.strip_prefix("http://")).unwrap_or_default();
    if host.is_empty() || !host.chars().all(|c| c.is_alphanumeric() || "-_.:[]".contains(c)) {
        return Err("write a scheme and a host without a path, such as https://console.example.com or http://localhost:9001".into());
    }
    Ok(text)
}

fn plain_bucket(text: &str) -> Result<String, String> {
    let is_plain = |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c));
    Some(bucket(text)?).filter(is_plain).ok_or_else(|| "a bucket's name has only letters, digits, dots and hyphens".into())
}
