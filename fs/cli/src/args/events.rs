//! The arguments of `holdfast events` and `holdfast webhook`.

use super::duration::{Period, period};
use super::moment::{Moment, moment};
use super::snapshot::{OfBucket, bucket};
use super::{DataDir, Of, Removal};
use clap::{ArgGroup, Args, Subcommand};
use holdfast_objstore_proto::events::Cursor;
use std::path::PathBuf;

#[derive(Args)]
#[command(
    after_help = "Examples:\n  holdfast events home --path reports/q3.pdf --data ./data\n  holdfast events home --user alice --since yesterday --data ./data\n  holdfast events home --follow --json --data ./data\n\nThe first line is a cursor. Take it, list the bucket, and then pass it to --after. Exits with 1 if events are missing.\nWithout --after and --follow, a filter searches all events that are kept."
)]
pub struct Events {
    #[command(flatten)]
    pub of: OfBucket,
    /// Print the events after this cursor [default: from now on]
    #[arg(long, value_name = "CURSOR")]
    pub after: Option<Cursor>,
    /// Start at the oldest event that is kept
    #[arg(long, conflicts_with = "after")]
    pub all: bool,
    /// Only the events of this path in the bucket or on a mount, those below it, and the renames of the directories above it
    #[arg(long, value_name = "PATH")]
    pub path: Option<PathBuf>,
    /// Only the events from this time on, such as 10m, yesterday or "2027-01-05 14:30"
    #[arg(long, value_name = "TIME", value_parser = moment, allow_hyphen_values = true)]
    pub since: Option<Moment>,
    /// Only the changes by this uid, user of this machine, S3 key or signed-in user
    #[arg(long, value_name = "USER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub user: Option<String>,
    /// Also print the changes of modes, owners, ACLs, extended attributes, tags and locks
    #[arg(long)]
    pub attributes: bool,
    /// Wait for further events
    #[arg(long, short)]
    pub follow: bool,
    /// Print one JSON object on each line
    #[arg(long)]
    pub json: bool,
}

#[derive(Subcommand)]
pub enum Webhook {
    /// Name a URL that can receive the notifications of buckets, or the cluster's health
    #[command(
        after_help = "Examples:\n  holdfast webhook create thumbs --url http://127.0.0.1:8080/hook --bucket home --data ./data > secret\n  holdfast webhook create ops --url http://127.0.0.1:8080/alerts --health --data ./data"
    )]
    Create {
        /// Notification rules name it as arn:minio:sqs::NAME:webhook
        name: String,
        /// Where messages are posted
        #[arg(long)]
        url: String,
        /// Let the notification rules of this bucket use it. Repeat the flag, or separate names with commas
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = bucket)]
        bucket: Vec<String>,
        /// Post changes of the cluster's health, and an hourly heartbeat
        #[arg(long)]
        health: bool,
        /// Sign messages with the secret in this file. - is standard input [default: print a new secret]
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// Print the new secret as whsec_..., which the libraries of Standard Webhooks take
        #[arg(long, conflicts_with = "secret_file")]
        standard_secret: bool,
        /// Send the token in this file as `Authorization: Bearer`. - is standard input
        #[arg(long, value_name = "FILE")]
        bearer_token_file: Option<PathBuf>,
        #[command(flatten)]
        of: Of,
    },
    /// Change a webhook. Waiting notifications go to the new URL
    #[command(
        group = ArgGroup::new("change").args(["url", "secret_file", "bearer_token_file", "no_bearer_token", "add_bucket", "remove_bucket", "health", "no_health"]).multiple(true).required(true),
        override_usage = "holdfast webhook set [OPTIONS] <NAME>",
        after_help = "Example:\n  holdfast webhook set thumbs --url http://127.0.0.1:8081/hook --data ./data"
    )]
    Set {
        /// The webhook
        name: String,
        /// Where messages are posted
        #[arg(long)]
        url: Option<String>,
        /// Sign messages with the secret in this file. - is standard input
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// Send the token in this file as `Authorization: Bearer`. - is standard input
        #[arg(long, value_name = "FILE")]
        bearer_token_file: Option<PathBuf>,
        /// Stop sending a bearer token
        #[arg(long, conflicts_with = "bearer_token_file")]
        no_bearer_token: bool,
        /// Let the notification rules of this bucket use it
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = bucket)]
        add_bucket: Vec<String>,
        /// Take it from this bucket, and remove the bucket's rules for it
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = bucket)]
        remove_bucket: Vec<String>,
        /// Post the cluster's health
        #[arg(long)]
        health: bool,
        /// Stop posting the cluster's health
        #[arg(long, conflicts_with = "health")]
        no_health: bool,
        #[command(flatten)]
        of: Of,
    },
    /// List the webhooks with their backlogs, failures and rules
    #[command(after_help = "Example:\n  holdfast webhook list --data ./data")]
    List {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Post a signed test message from the node that answers
    #[command(after_help = "Example:\n  holdfast webhook test ops --data ./data")]
    Test {
        /// The webhook
        name: String,
        #[command(flatten)]
        of: Of,
    },
    /// Delete a webhook with its rules and its waiting notifications
    #[command(after_help = "Example:\n  holdfast webhook delete thumbs --data ./data")]
    Delete {
        /// The webhook
        name: String,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
}

/// The value of `--keep-events`. Zero stands for off.
pub fn retention(text: &str) -> Result<Period, String> {
    if ["off", "none", "no", "0", "0s"].iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
        return Ok(Period::zero());
    }
    let period = period(text).map_err(|why| format!("{why}, or off"))?;
    // With a second reading, the command asks or warns.
    if period.other.is_none() {
        super::values::warn_if_bare(text, "second", "s");
    }
    Ok(period)
}
