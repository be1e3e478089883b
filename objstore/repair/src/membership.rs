//! Follows the OSDs of a networked cluster as they return, join and leave.
//!
//! Each change starts a scan. A scan compares indexes with records, so only the difference is repaired.
//! Writers report the degraded stripes that they may publish after the scan has passed.

use crate::queue::Job;
use crate::repair::Shared;
use holdfast_objstore_client::Site;
use holdfast_objstore_proto::{OsdId, StripeId};
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A second scan follows each change, for writers that had an old map or whose reports were lost.
const RESCAN_AFTER: Duration = Duration::from_secs(30);
const EXPECTED_MAX: usize = 1 << 16;
const EXPECTED_PER_LOOK: usize = 1024;

/// An OSD, its site, whether it responds, whether it is leaving, and how often it has returned.
pub(crate) type Member = (OsdId, Site, bool, bool, u64);

/// Identifies a survey. See [`crate::Repair::finished_survey`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    number: u64,
    members: Vec<Member>,
}

#[derive(Default)]
pub(crate) struct Membership {
    /// The last survey that was asked for.
    survey: Mutex<Survey>,
    /// Degraded stripes that were unpublished at the last look.
    expected: Mutex<VecDeque<StripeId>>,
}

impl Membership {
    pub fn expect(&self, stripe: StripeId) {
        let mut expected = self.expected.lock();
        if expected.len() == EXPECTED_MAX {
            expected.pop_front();
        }
        expected.push_back(stripe);
    }
}

impl Shared {
    /// What of the OSDs starts a scan when it changes.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.objects.usage().iter().map(|u| (u.osd, u.site, u.responsive, u.leaving, u.returns)).collect()
    }

    pub(crate) fn ask_survey(&self) {
        let members = self.members();
        let mut survey = self.membership.survey.lock();
        *survey = Survey { number: survey.number + 1, members };
        self.walks.ask_survey();
    }

    /// The survey of the present OSDs, which may still run. It starts one if their last change has not been noticed yet.
    pub(crate) fn current_survey(&self) -> Survey {
        let members = self.members();
        if self.membership.survey.lock().members != members {
            self.look_at_all();
        }
        self.membership.survey.lock().clone()
    }

    /// `known` is from before the first scan.
    pub(crate) async fn watch_membership(&self, mut known: Vec<Member>) {
        let mut rescan_at = (!known.is_empty()).then(|| Instant::now() + RESCAN_AFTER);
        loop {
            let members = self.members();
            let is_outage = members.iter().any(|&(_, _, is_responsive, is_leaving, _)| !is_responsive && !is_leaving);
            self.walks.note_outage(is_outage, self.config.outage_grace);
            if members != known {
                (known, rescan_at) = (members, Some(Instant::now() + RESCAN_AFTER));
                self.look_at_all();
            } else if rescan_at.take_if(|at| *at <= Instant::now()).is_some() {
                self.walks.ask();
            }
            self.queue_expected();
            self.count_published(None);
            sleep(LOOK_EVERY).await;
        }
    }

    /// Queues the reported stripes that are published by now and can be improved.
    fn queue_expected(&self) {
        let count = self.membership.expected.lock().len().min(EXPECTED_PER_LOOK);
        if count == 0 {
            return;
        }
        let standing = self.objects.standing();
        let ids: BTreeSet<StripeId> = self.membership.expected.lock().drain(..count).collect();
        for id in ids {
            match (self.may_be_published(id), self.records.stripe(id)) {
                (true, _) | (_, Err(_)) => self.membership.expect(id),
                (_, Ok(Some(stripe)))
                    if !stripe.is_bare()
                        && (self.is_misplaced(&stripe, &standing, self.objects.crowded(&stripe)) || self.new_code(&stripe).is_some()) =>
                {
                    self.queue.push(Job::of(&stripe, 0));
                }
                _ => {}
            }
        }
    }
}
