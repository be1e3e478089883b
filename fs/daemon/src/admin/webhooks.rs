//! The parts of webhooks that need the sealing key or the network: the calls that set and test one, and the posting of messages.

mod calls;
pub mod credentials;
mod failures;
mod health;
mod poster;
pub mod url;

pub use calls::check_change;

use super::control::Cluster;
use poster::Poster;
use std::sync::Arc;
use std::time::Duration;

/// How soon a new leader starts to deliver.
const LEADER_POLL: Duration = Duration::from_secs(1);

/// Posts the health, and gives each metadata service that leads in this process its HTTP client. Connections run on the calling thread.
pub(crate) async fn run(control: Arc<Cluster>) -> anyhow::Result<()> {
    let poster = Arc::new(Poster::new(&control));
    let supply = async {
        loop {
            if let Ok(leading) = control.node.mode.leading() {
                leading.service.deliver_events_to(poster.clone());
            }
            tokio::time::sleep(LEADER_POLL).await;
        }
    };
    tokio::join!(supply, health::run(&control, &poster)).0
}
