//! The stripe records of one cached map. A record stays while a span refers to it.

use crate::data::extent::Place;
use crate::data::inline::{Inlined, Keeper};
use bytes::Bytes;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::collections::HashMap;
use std::sync::Arc;

pub(in crate::data) const HOLE: Slot = Slot::MAX - 1;
pub(in crate::data) const UNKNOWN: Slot = Slot::MAX;
/// A record with its reference counts, and the OSDs of a wide code.
const RECORD_BYTES: usize = size_of::<StripeMeta>() + 32;

pub(in crate::data) type Slot = u32;

struct Stored {
    record: Arc<StripeMeta>,
    inline: Option<Box<Inlined>>,
    spans: usize,
}

#[derive(Default)]
pub(in crate::data) struct Stripes {
    slots: Vec<Option<Stored>>,
    free: Vec<Slot>,
    by_id: HashMap<StripeId, Slot>,
    inline_bytes: usize,
}

impl Stripes {
    /// The place's record replaces an earlier one of its stripe. A span must then refer to the slot.
    pub fn slot_for(&mut self, place: &Place, keeper: &Keeper) -> Slot {
        let slot = *self.by_id.entry(place.stripe.id).or_insert_with(|| {
            self.free.pop().unwrap_or_else(|| {
                self.slots.push(None);
                self.slots.len() as Slot - 1
            })
        });
        let stored = self.slots[slot as usize].get_or_insert_with(|| Stored { record: place.stripe.clone(), inline: None, spans: 0 });
        stored.record = place.stripe.clone();
        if let (None, Some(inline)) = (&stored.inline, &place.inline) {
            // A copy, because the bytes may be part of a much larger buffer.
            stored.inline = Some(Box::new(keeper.keep(Bytes::copy_from_slice(&inline.data))));
            self.inline_bytes += inline.data.len();
        }
        slot
    }

    pub fn refer(&mut self, slot: Slot) {
        if let Some(Some(stored)) = self.slots.get_mut(slot as usize) {
            stored.spans += 1;
        }
    }

    pub fn release(&mut self, slot: Slot) {
        let Some(Some(stored)) = self.slots.get_mut(slot as usize) else { return };
        stored.spans -= 1;
        if stored.spans == 0 {
            self.inline_bytes -= stored.inline.as_ref().map_or(0, |inline| inline.data.len());
            self.by_id.remove(&stored.record.id);
            self.slots[slot as usize] = None;
            self.free.push(slot);
        }
    }

    /// `None` for a hole and for an unknown span.
    pub fn place(&self, slot: Slot, stripe_offset: u32, len: u32) -> Option<Place> {
        let stored = self.slots.get(slot as usize)?.as_ref()?;
        Some(Place { len, stripe: stored.record.clone(), stripe_offset, inline: stored.inline.as_deref().cloned(), born: 0 })
    }

    pub fn is_inline(&self, slot: Slot) -> bool {
        matches!(self.slots.get(slot as usize), Some(Some(Stored { inline: Some(_), .. })))
    }

    /// Removes the free slots once that pays for renumbering this many spans. Returns the new slot for each old one.
    pub fn compact(&mut self, spans: usize) -> Option<Vec<Slot>> {
        if self.free.len() <= self.by_id.len().max(spans / 16) {
            return None;
        }
        let mut used = 0..;
        let new_slots = Vec::from_iter(self.slots.iter().map(|slot| slot.as_ref().and_then(|_| used.next()).unwrap_or(UNKNOWN)));
        self.slots.retain(Option::is_some);
        self.slots.shrink_to_fit();
        self.free = Vec::new();
        self.by_id.shrink_to_fit();
        self.by_id.values_mut().for_each(|slot| *slot = new_slots[*slot as usize]);
        Some(new_slots)
    }

    pub fn memory_bytes(&self) -> usize {
        let tables = self.slots.len() * size_of::<Option<Stored>>() + self.by_id.capacity() * size_of::<(StripeId, Slot)>();
        tables + self.by_id.len() * RECORD_BYTES + self.inline_bytes
    }
}
