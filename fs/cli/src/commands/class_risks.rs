//! Asks before a change of OSDs that would cost a bucket its class or its fast class.

use crate::args::Removal;
use crate::prompt;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api::{self, ListClassRisksRequest};

/// Fails if there is a risk, unless `yes` is set or the operator agrees.
pub async fn confirm(client: &mut Client, change: ListClassRisksRequest, action: &str, yes: bool) -> anyhow::Result<()> {
    let risks = list(client, change).await.or_else(|error| if yes { Ok(Vec::new()) } else { Err(error) })?;
    risks.iter().for_each(|risk| println!("{risk}"));
    if risks.is_empty() { Ok(()) } else { prompt::confirm(action, yes) }
}

/// For a command that has its own question on a terminal. Returns the risks to show with that question.
pub async fn for_removal(
    client: &mut Client,
    change: ListClassRisksRequest,
    action: &str,
    removal: Removal,
) -> anyhow::Result<Vec<String>> {
    if removal.dry_run || removal.may_ask() {
        return list(client, change).await;
    }
    confirm(client, change, action, removal.yes).await.map(|()| Vec::new())
}

async fn list(client: &mut Client, change: ListClassRisksRequest) -> anyhow::Result<Vec<String>> {
    match client.call(change).await {
        Ok(reply) => Ok(reply.risks),
        Err(error) if error.downcast_ref::<api::Error>().is_some_and(|error| error.kind == api::Kind::Unavailable) => Err(error),
        // A leader of release 0.8.0 lacks the call. Any other refusal comes again with the change itself.
        Err(_) => Ok(Vec::new()),
    }
}
