//! Lets the commit index travel with the next entries.
//!
//! openraft follows each append with an empty one that carries only the new commit index. No client waits for that message: the leader
//! applies and answers by itself. A writer that commits in a loop sends its next entries soon, and those carry the index too.

use futures::{Stream, StreamExt, stream};
use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// Longer than a commit on a fast disk. Followers apply the last command of a burst this much later.
const HOLD: Duration = Duration::from_millis(10);

struct State<S> {
    requests: stream::Fuse<S>,
    follows_entries: bool,
    /// One timer for all requests, because postponing a timer wakes no thread.
    timer: Pin<Box<Sleep>>,
}

/// Drops each empty request that follows entries and is itself followed by another request within [`HOLD`].
pub fn piggyback<S: Stream + Unpin>(requests: S, is_empty: fn(&S::Item) -> bool) -> impl Stream<Item = S::Item> {
    let state = State { requests: requests.fuse(), follows_entries: false, timer: Box::pin(sleep(HOLD)) };
    stream::unfold(state, move |mut state| async move {
        let mut request = state.requests.next().await?;
        if is_empty(&request) && state.follows_entries {
            state.timer.as_mut().reset(Instant::now() + HOLD);
            while is_empty(&request) {
                request = tokio::select! {
                    biased;
                    next = state.requests.next() => match next {
                        Some(next) => next,
                        None => break,
                    },
                    () = &mut state.timer => break,
                };
            }
        }
        state.follows_entries = !is_empty(&request);
        Some((request, state))
    })
}

/// Sends each request after the reply to the last, and ends with the first reply that is no success.
///
/// An empty request that follows entries is the exception. The next request does not wait for its reply, and takes its place.
pub fn send_in_turn<S: Stream + Unpin, F: Future>(
    requests: S,
    is_empty: fn(&S::Item) -> bool,
    send: impl Fn(S::Item) -> F + Copy,
    is_success: fn(&F::Output) -> bool,
) -> impl Stream<Item = F::Output> {
    stream::unfold(Some((requests.fuse(), false)), move |state| async move {
        let (mut requests, mut follows_entries) = state?;
        let mut request = requests.next().await?;

        let reply = loop {
            let has_entries = !is_empty(&request);
            let is_notice = std::mem::replace(&mut follows_entries, has_entries) && !has_entries;
            request = tokio::select! {
                biased;
                reply = send(request) => break reply,
                Some(next) = requests.next(), if is_notice => next,
            };
        };

        let state = is_success(&reply).then_some((requests, follows_entries));
        Some((reply, state))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    /// Each request is its delay in milliseconds and its name. Returns when each one was passed on.
    async fn passed(requests: &[(u64, &'static str)]) -> Vec<(u128, &'static str)> {
        let delayed = stream::iter(requests).then(async |(delay, name)| sleep(Duration::from_millis(*delay)).map(|()| *name).await);
        let start = Instant::now();
        piggyback(Box::pin(delayed), |name| name.starts_with("commit")).map(|name| (start.elapsed().as_millis(), name)).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn entries_replace_a_commit_notice_and_never_wait_for_one() {
        let requests = [(0, "a"), (1, "commit a"), (2, "b"), (1, "commit b"), (50, "c"), (1, "commit c")];
        assert_eq!(passed(&requests).await, [(0, "a"), (3, "b"), (14, "commit b"), (54, "c"), (55, "commit c")]);
    }

    /// As [`passed`], for the replies after a round trip of 6 ms.
    async fn answered(requests: &[(u64, &'static str)]) -> Vec<(u128, &'static str)> {
        let delayed = stream::iter(requests).then(async |(delay, name)| sleep(Duration::from_millis(*delay)).map(|()| *name).await);
        let send = |name| sleep(Duration::from_millis(6)).map(move |()| name);
        let start = Instant::now();
        let replies = send_in_turn(Box::pin(delayed), |name| name.starts_with("commit"), send, |name| *name != "refused");
        replies.map(|name| (start.elapsed().as_millis(), name)).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn entries_do_not_wait_for_the_reply_to_a_commit_notice() {
        let requests = [(0, "a"), (10, "commit a"), (2, "b"), (0, "c"), (10, "commit c")];
        assert_eq!(answered(&requests).await, [(6, "a"), (24, "b"), (30, "c"), (46, "commit c")]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_is_awaited_and_a_refusal_ends_the_stream() {
        assert_eq!(answered(&[(0, "commit 1"), (0, "refused"), (0, "a")]).await, [(6, "commit 1"), (12, "refused")]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_or_heartbeat_is_not_held() {
        assert_eq!(passed(&[(0, "commit 1"), (1, "commit 2"), (1, "a")]).await, [(0, "commit 1"), (1, "commit 2"), (2, "a")]);
    }
}
