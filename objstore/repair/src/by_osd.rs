//! A map from OSD ids without a search. A scan looks up every shard of every record several times.

use holdfast_objstore_proto::OsdId;

#[derive(Debug, Clone)]
pub(crate) struct ByOsd<T>(Vec<Option<T>>);

impl<T> Default for ByOsd<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> ByOsd<T> {
    pub fn get(&self, osd: &OsdId) -> Option<&T> {
        self.0.get(usize::from(osd.0))?.as_ref()
    }

    pub fn get_mut(&mut self, osd: &OsdId) -> Option<&mut T> {
        self.0.get_mut(usize::from(osd.0))?.as_mut()
    }

    pub fn contains_key(&self, osd: &OsdId) -> bool {
        self.get(osd).is_some()
    }

    pub fn entry(&mut self, osd: OsdId) -> &mut Option<T> {
        let at = usize::from(osd.0);
        if at >= self.0.len() {
            self.0.resize_with(at + 1, || None);
        }
        &mut self.0[at]
    }

    /// In order of ids.
    pub fn iter(&self) -> impl Iterator<Item = (OsdId, &T)> {
        self.0.iter().enumerate().filter_map(|(id, value)| Some((OsdId(id as u16), value.as_ref()?)))
    }
}

impl<T> FromIterator<(OsdId, T)> for ByOsd<T> {
    fn from_iter<I: IntoIterator<Item = (OsdId, T)>>(entries: I) -> Self {
        let mut map = Self::default();
        entries.into_iter().for_each(|(osd, value)| *map.entry(osd) = Some(value));
        map
    }
}
