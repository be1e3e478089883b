//! A session's space credit, and its questions to the reclaimer. Both travel in heartbeats.

use super::session::Session;
use super::wire::Renewal;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::space::{SpaceLease, SpaceTerms};

#[derive(Clone, Copy, Default)]
pub(super) struct SessionSpace {
    pub terms: SpaceTerms,
    pub has_ended: bool,
    /// Counts the refused writes. Only a heartbeat that was sent after a refusal answers it.
    pub asked: u64,
    pub answered: u64,
    is_freeing: bool,
    has_stalled_mount: bool,
}

impl SessionSpace {
    /// `asked` is the count at which the heartbeat was sent.
    pub fn renewed(&mut self, asked: u64, renewal: &Renewal) {
        let news = renewal.space;
        self.terms = SpaceTerms { credit: renewal.credit, sessions: news.map_or(0, |news| news.sessions), renewal: self.terms.renewal + 1 };
        self.has_stalled_mount = renewal.has_stalled_mount;
        if asked > self.answered {
            self.answered = asked;
            self.is_freeing = news.is_some_and(|news| news.is_freeing);
        }
    }
}

impl SpaceLease for Session {
    fn terms(&self) -> Option<SpaceTerms> {
        Some(self.space.get()).filter(|space| !space.has_ended).map(|space| space.terms)
    }

    fn has_stalled_mount(&self) -> bool {
        self.space.get().has_stalled_mount
    }

    fn renew(&self) {
        self.beat.notify_one();
    }

    fn is_freeing(&self) -> BoxFuture<'_, bool> {
        let asked = self.space.tell(|space| {
            space.asked += 1;
            space.asked
        });
        self.beat.notify_one();
        Box::pin(
            self.space
                .until(move |space| if space.has_ended { Some(false) } else { (space.answered >= asked).then_some(space.is_freeing) }),
        )
    }
}
