//! Serves `holdfast du` to ordinary users, through the exchanges of [`super::versions`].

use super::VfsAdapter;
use holdfast_objstore_proto::meta::{MetaError, SizeCursor, SizeQuery, SizeReply};

impl VfsAdapter {
    /// The walks of a mount take turns page by page, so all its users together load the leader as one walk does.
    pub(super) async fn size_page(&self, query: SizeQuery) -> (SizeReply, Option<SizeCursor>) {
        let _turn = self.size_turn.lock().await;
        let why = match self.vfs.sizes(query).await {
            Ok((page, next)) => return (SizeReply::Page { page, is_last: next.is_none() }, next),
            Err(MetaError::NotFound | MetaError::Stale) => "there is no such file or directory".into(),
            Err(MetaError::Invalid(why)) => why,
            Err(error) => error.to_string(),
        };
        (SizeReply::Failed(why), None)
    }
}
