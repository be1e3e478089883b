//! The password and the certificates for etcd, which may be renewed while the process runs.
//!
//! They are read again after each failure. A renewed file can be ahead of etcd or half written, so the credentials that last worked
//! keep their turn until the new ones have worked.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Certificates and keys are PEM.
#[derive(Default)]
pub struct Access {
    /// The name and the password.
    pub user: Option<(String, String)>,
    /// `None` trusts the system's authorities.
    pub authority: Option<Vec<u8>>,
    /// The client certificate and its key.
    pub certificate: Option<(Vec<u8>, Vec<u8>)>,
}

/// It may block. Its error is logged.
pub type ReadAccess = Box<dyn Fn() -> Result<Access, String> + Send + Sync>;

pub(crate) struct Credentials {
    read: ReadAccess,
    reading: AtomicBool,
    known: Mutex<Known>,
}

struct Known {
    accepted: Arc<Access>,
    newest: Arc<Access>,
    /// The last error in reading, which is logged only once.
    unreadable: Option<String>,
}

impl Credentials {
    pub fn new(first: Access, read: ReadAccess) -> Arc<Credentials> {
        let first = Arc::new(first);
        let known = Mutex::new(Known { accepted: first.clone(), newest: first, unreadable: None });
        Arc::new(Credentials { read, reading: AtomicBool::new(false), known })
    }

    /// The credentials for one round over all endpoints.
    pub fn for_round(&self, round: usize) -> Arc<Access> {
        let known = self.known.lock();
        if round.is_multiple_of(2) { known.accepted.clone() } else { known.newest.clone() }
    }

    pub fn note_accepted(&self, access: Arc<Access>) {
        self.known.lock().accepted = access;
    }

    /// Reads on another thread, so that a slow disk delays no request.
    pub fn read_again(self: &Arc<Self>) {
        if self.reading.swap(true, Ordering::AcqRel) {
            return;
        }
        let credentials = self.clone();
        tokio::task::spawn_blocking(move || {
            let read = (credentials.read)();
            let mut known = credentials.known.lock();
            match read {
                Ok(access) => (known.newest, known.unreadable) = (Arc::new(access), None),
                Err(why) if known.unreadable.as_ref() == Some(&why) => {}
                Err(why) => {
                    tracing::warn!("{why}; the previous credentials for etcd stay in use");
                    known.unreadable = Some(why);
                }
            }
            credentials.reading.store(false, Ordering::Release);
        });
    }
}
