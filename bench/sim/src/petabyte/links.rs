//! One full-duplex link of 10 Gbit/s for each host. A message body waits for the links of its sender and its receiver.

use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_rpc::{Error, Handler, Message, Peer};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const BYTES_PER_SECOND: f64 = 1.25e9;

pub struct Links(Mutex<Vec<Link>>);

#[derive(Clone)]
struct Link {
    sending_until: Instant,
    receiving_until: Instant,
    received_bytes: f64,
}

impl Links {
    pub fn new(hosts: usize) -> Arc<Self> {
        let now = Instant::now();
        Arc::new(Self(Mutex::new(vec![Link { sending_until: now, receiving_until: now, received_bytes: 0.0 }; hosts])))
    }

    pub fn received_bytes(&self) -> Vec<f64> {
        self.0.lock().iter().map(|link| link.received_bytes).collect()
    }

    async fn carry(&self, from: usize, to: usize, bytes: usize) {
        if from == to || bytes == 0 {
            return;
        }
        let occupy = |until: &mut Instant| {
            *until = Instant::now().max(*until) + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND);
            *until
        };
        let arrival = {
            let mut links = self.0.lock();
            links[to].received_bytes += bytes as f64;
            occupy(&mut links[from].sending_until).max(occupy(&mut links[to].receiving_until))
        };
        sleep_until(arrival).await;
    }
}

/// The handler of one host. The node of host `n` has the id `n + 1`.
pub struct Linked {
    pub links: Arc<Links>,
    pub host: usize,
    pub handler: Arc<dyn Handler>,
}

impl Handler for Linked {
    fn handle(&self, peer: Peer, request: Message) -> BoxFuture<'_, Result<Message, Error>> {
        Box::pin(async move {
            let Peer::Node(node) = peer else { return Err(Error::Refused("the model has only nodes".into())) };
            let caller = node.0 as usize - 1;
            self.links.carry(caller, self.host, request.body.len()).await;
            let reply = self.handler.handle(peer, request).await?;
            self.links.carry(self.host, caller, reply.body.len()).await;
            Ok(reply)
        })
    }
}
