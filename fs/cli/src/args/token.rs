//! The arguments of `holdfast token`. Its older spelling, `cluster token`, takes further flags.

use super::duration::Period;
use super::{Cli, DataDir, Of, Removal};
use clap::{ArgGroup, Args, Command, Parser, Subcommand};
use std::ffi::OsString;
use std::path::PathBuf;

#[derive(Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    override_usage = "holdfast cluster token <COMMAND>\n       holdfast cluster token [OPTIONS] <DIR>",
    after_help = "Examples:\n  holdfast token create --data ./data > node.token\n  holdfast token list --data ./data\n\nWithout a subcommand, it creates a token, unless --list or --revoke is given."
)]
pub struct Token {
    #[command(subcommand)]
    pub command: Option<TokenCommand>,
    #[command(flatten)]
    pub new: NewToken,
    /// The same as the subcommand `list`
    #[arg(long, conflicts_with_all = ["NewToken", "revoke"])]
    pub list: bool,
    /// Print the list as JSON
    #[arg(long, requires = "list")]
    pub json: bool,
    /// The same as the subcommand `revoke`
    #[arg(long, value_name = "ID|NAME", conflicts_with = "NewToken")]
    pub revoke: Option<String>,
    /// Only report what --revoke would end
    #[arg(long, requires = "revoke", conflicts_with_all = ["NewToken", "list"])]
    pub dry_run: bool,
    /// Do not ask on a terminal
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub data: DataDir,
}

#[derive(Subcommand)]
pub enum TokenCommand {
    /// Create a token that admits a node, a mount (--client) or an administrator (--admin). It is shown only once
    #[command(
        after_help = "Examples:\n  holdfast token create --data ./data > node.token\n  holdfast token create laptop --client --data ./data > laptop.token\n  holdfast token create reader --client --bucket shared --read-only \\\n    --expires 30d --data ./data > reader.token\n  holdfast token create csi --admin --prefix k8s- \\\n    --data ./data > csi.token"
    )]
    Create {
        /// A label for `list` and `revoke`, and for the audit log
        #[arg(id = "label", value_name = "NAME", conflicts_with = "name")]
        name: Option<String>,
        #[command(flatten)]
        new: NewToken,
        /// Do not ask on a terminal
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        of: Of,
    },
    /// List the tokens, without their secrets
    #[command(alias = "ls", after_help = "Example:\n  holdfast token list --data ./data")]
    List {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Change the buckets of a client token. It keeps its secret. Its mounts of a removed bucket end, and lose their unwritten data
    #[command(
        group = ArgGroup::new("change").required(true).multiple(true),
        override_usage = "holdfast token set [OPTIONS] <TOKEN>\n         <--add-bucket <NAME>|--remove-bucket <NAME>>",
        after_help = "Example:\n  holdfast token set workstations --add-bucket lab --data ./data"
    )]
    Set {
        /// An id or a name from `list`
        token: String,
        /// Allow this bucket too. Repeat the flag or use commas for several
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = bucket_name, group = "change")]
        add_bucket: Vec<String>,
        /// No longer allow this bucket
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = bucket_name, group = "change")]
        remove_bucket: Vec<String>,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
    /// Revoke a token. Mounts that use it lose access and their unwritten data
    #[command(aliases = ["delete", "rm"], after_help = "Example:\n  holdfast token revoke laptop --data ./data")]
    Revoke {
        /// An id or a name from `list`
        token: String,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
    /// Print what another program needs to connect with a token: the server name and the CA certificate. No cluster is asked
    #[command(after_help = "Example:\n  holdfast token inspect admin.token --json")]
    Inspect {
        /// The token's file [default: $HOLDFAST_TOKEN, or the file $HOLDFAST_TOKEN_FILE]
        file: Option<PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
#[command(group = ArgGroup::new("kind"), group = ArgGroup::new("of_buckets"))]
pub struct NewToken {
    /// Create a token for `holdfast mount`. It cannot join or administer
    #[arg(long, groups = ["kind", "of_buckets"])]
    pub client: bool,
    /// Create a token for --cluster and the administration API. It cannot join or mount
    #[arg(long, group = "kind")]
    pub admin: bool,
    /// Create a token with which another cluster copies the buckets of --bucket. It can do nothing else
    #[arg(long, groups = ["kind", "of_buckets"], requires = "bucket", conflicts_with_all = ["prefix", "mounts_only"])]
    pub replica: bool,
    /// With --replica: also copy the S3 keys with their secrets, except the root key
    #[arg(long, requires = "replica", conflicts_with_all = ["client", "admin"])]
    pub with_keys: bool,
    /// With --client or --replica: allow only this bucket, which must exist. Repeat the flag or use commas for several [default: all buckets]
    #[arg(long, alias = "buckets", value_name = "NAME", value_delimiter = ',', value_parser = bucket_name)]
    #[arg(requires = "of_buckets", conflicts_with = "admin")]
    pub bucket: Option<Vec<String>>,
    /// With --admin: allow only the buckets whose names start with this [default: the whole cluster]
    #[arg(long, alias = "bucket-prefix", value_name = "TEXT", requires = "admin", conflicts_with = "client", value_parser = prefix)]
    pub prefix: Option<String>,
    /// With --prefix: allow only what a Kubernetes node plugin needs to mount those buckets
    #[arg(long, requires = "prefix", conflicts_with_all = ["client", "read_only"])]
    pub mounts_only: bool,
    /// With --client: its mounts refuse changes by root, who can still read everything. This guards against accidents, not attacks
    #[arg(long, requires = "client", conflicts_with_all = ["admin", "replica", "read_only"])]
    pub root_squash: bool,
    /// Allow no changes
    #[arg(long, alias = "readonly", requires = "kind")]
    pub read_only: bool,
    /// How long the token is valid, or until when in UTC. A client token's mounts end then [default: 1h; with --admin, 90d; with --replica, 10y; with --client, until revoked]
    #[arg(long, value_name = "DURATION|DATE", value_parser = expiry)]
    pub expires: Option<Expiry>,
    /// The token's label
    #[arg(long, value_name = "TEXT")]
    pub name: Option<String>,
}

/// Moves the subcommand of `cluster token` before its flags, where clap would read it as DIR. A valid command line is left alone.
pub fn put_subcommand_first(arguments: &mut [OsString]) {
    if arguments.get(1..3).is_none_or(|words| words != ["cluster", "token"]) || Cli::try_parse_from(&*arguments).is_ok() {
        return;
    }
    let token = TokenCommand::augment_subcommands(Command::new("token"));
    let is_value = |at: usize| {
        ["--data", "--name", "--revoke", "--bucket", "--prefix", "--cluster", "--token-file"].iter().any(|flag| arguments[at - 1] == *flag)
    };
    if let Some(at) = (3..arguments.len()).find(|at| token.find_subcommand(&arguments[*at]).is_some() && !is_value(*at)) {
        arguments[3..=at].rotate_right(1);
    }
}

/// `None` is `never`.
type Expiry = Option<Period>;

fn expiry(text: &str) -> Result<Expiry, String> {
    super::expiry::expiry(text)?.lifetime()
}

fn bucket_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim().trim_start_matches("s3://").trim_end_matches('/');
    if name.is_empty() || name.contains('/') {
        Err("give the name of a bucket; a token cannot be limited to a directory")
    } else {
        Ok(name.into())
    }
}

/// Accepts `k8s-*` for `k8s-`. An empty prefix, as from an unset shell variable, is refused.
fn prefix(text: &str) -> Result<String, String> {
    let prefix = text.trim().trim_start_matches("s3://").trim_end_matches('*').to_string();
    holdfast_objstore_proto::cluster::AdminRights { prefix: Some(prefix.clone()), read_only: false }.validate().map(|()| prefix)
}
