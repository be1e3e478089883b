//! The state machine stores its replies in rows, which members of different releases must produce alike.

use crate::tree::read;

/// The manual says "sync" and "snapshot", so these texts look like an oversight.
#[test]
fn stored_errors_keep_their_released_words() {
    let released = [
        ("guard", "the bucket is a read-only replica; use one of its points, or promote it"),
        ("receive", "a replica shares data only with its own points"),
        ("round", "the round has moved on"),
    ];

    for (file, text) in released {
        let source = read(format!("meta/core/src/commands/replication/{file}.rs"));
        assert!(source.contains(&format!("\"{text}\"")), "{file}.rs must still reply {text:?}");
    }
}
