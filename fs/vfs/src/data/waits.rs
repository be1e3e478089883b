//! Recognises slow devices by the time that a reader or a writer waits for them. This finds throttled SSDs, which no device class names.

/// The waits are judged over this many bytes.
pub(super) const SAMPLE_BYTES: u64 = 8 << 20;
/// Devices that deliver less than about 1 GB/s count as slow.
const SLOW_NS_PER_BYTE: u64 = 1;

#[derive(Debug, Default)]
pub(super) struct Waits {
    bytes: u64,
    ns: u64,
    is_slow: bool,
}

impl Waits {
    pub fn record(&mut self, bytes: u64, ns: u64) {
        self.bytes += bytes;
        self.ns += ns;
        if self.bytes >= SAMPLE_BYTES {
            // A long window delivers in bursts, so one quick sample proves nothing.
            let is_slow = self.is_slow || self.ns > self.bytes * SLOW_NS_PER_BYTE;
            *self = Waits { is_slow, ..Waits::default() };
        }
    }

    pub fn is_slow(&self) -> bool {
        self.is_slow
    }
}
