//! The greeting and the frames inside a TLS stream. Integers are little-endian.
//!
//! ```text
//! greeting  0: "HFRP"   4: version u16   6: service u16
//! frame     0: kind u32   4: head length u32   8: body length u32   12: call id u64   20: head, body
//! ```
//!
//! Frames have no checksum, because TLS authenticates every byte.

use crate::dispatch::{self, Outcome};
use crate::{Error, MESSAGE_BYTES_MAX, Message, Service};
use bytes::{Buf, BufMut, Bytes};
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::checksum::{GROUP_BYTES, block_crcs_in};
use holdfast_objstore_base::exec::{self, STEP_BYTES};
use holdfast_objstore_base::request::RequestId;
use holdfast_objstore_base::units::BLOCK;
use prometheus_client::metrics::counter::Counter;
use std::io::{self, IoSlice};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const MAGIC: &[u8; 4] = b"HFRP";
/// The version of the greeting and the frames. The version of the messages is negotiated.
const VERSION: u16 = 1;
pub const GREETING_BYTES: usize = 8;
pub const HEADER_BYTES: usize = 20;
/// A service's position here is its number on the wire.
const SERVICES: [Service; 7] =
    [Service::Raft, Service::Lease, Service::Meta, Service::Shard, Service::Cluster, Service::Relay, Service::Entries];
/// From this size, a message is worth a turn of the scheduler.
pub const BULK_BYTES_MIN: usize = 128 << 10;

pub fn greeting(service: Service) -> Vec<u8> {
    let number = SERVICES.iter().position(|s| *s == service).expect("every service is listed") as u16;
    [&MAGIC[..], &VERSION.to_le_bytes(), &number.to_le_bytes()].concat()
}

pub fn parse_greeting(bytes: &[u8; GREETING_BYTES]) -> Result<Service, Error> {
    let mut fields = bytes.strip_prefix(MAGIC).ok_or_else(|| Error::Refused("this port uses the Holdfast cluster protocol".into()))?;
    let (version, number) = (fields.get_u16_le(), fields.get_u16_le());
    if version != VERSION {
        return Err(Error::Refused(format!(
            "the caller uses protocol version {version} and the node uses version {VERSION}; upgrade the older Holdfast"
        )));
    }
    SERVICES.get(usize::from(number)).copied().ok_or_else(|| Error::Refused(format!("the node does not support service {number}")))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Request = 1,
    Reply = 2,
    Unreachable = 3,
    OutcomeUnknown = 4,
    Refused = 5,
    Ping = 6,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    pub kind: Kind,
    head_bytes: u32,
    body_bytes: u32,
    pub id: u64,
}

impl Header {
    pub fn parse(bytes: &[u8; HEADER_BYTES]) -> io::Result<Self> {
        let mut fields = &bytes[..];
        let kind = match fields.get_u32_le() {
            1 => Kind::Request,
            2 => Kind::Reply,
            3 => Kind::Unreachable,
            4 => Kind::OutcomeUnknown,
            5 => Kind::Refused,
            6 => Kind::Ping,
            other => return Err(violation(format!("unknown frame kind {other}"))),
        };
        Ok(Self { kind, head_bytes: fields.get_u32_le(), body_bytes: fields.get_u32_le(), id: fields.get_u64_le() })
    }

    pub fn payload_bytes(&self) -> usize {
        (self.head_bytes as usize).saturating_add(self.body_bytes as usize)
    }
}

/// The low bits of a call id tell a connection's unanswered calls apart. The others are the request's id.
const SERIAL_BITS: u32 = u64::BITS - RequestId::BITS;

/// A server of any release only repeats the call id.
pub fn call_id(request: Option<RequestId>, serial: u16) -> u64 {
    (RequestId::number(request) << SERIAL_BITS) | u64::from(serial)
}

pub fn request_of(call_id: u64) -> Option<RequestId> {
    RequestId::new(call_id >> SERIAL_BITS)
}

pub fn violation(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// A frame that is ready to send.
pub struct Frame {
    header: [u8; HEADER_BYTES],
    message: Message,
}

impl Frame {
    pub fn new(kind: Kind, id: u64, message: Message) -> Self {
        let mut header = [0; HEADER_BYTES];
        let mut fields = &mut header[..];
        fields.put_u32_le(kind as u32);
        fields.put_u32_le(message.head.len() as u32);
        fields.put_u32_le(message.body.len() as u32);
        fields.put_u64_le(id);
        Self { header, message }
    }

    pub fn reply(id: u64, outcome: Outcome) -> Self {
        let (kind, text) = match outcome {
            Ok(message) => return Self::new(Kind::Reply, id, message),
            Err(Error::Unreachable(text)) => (Kind::Unreachable, text),
            Err(Error::OutcomeUnknown(text)) => (Kind::OutcomeUnknown, text),
            Err(Error::Refused(text)) => (Kind::Refused, text),
        };
        Self::new(kind, id, Message::from_parts(text.into(), Bytes::new()))
    }
}

/// Sends and clears `frames`, and returns their size. Small frames share TLS records and system calls.
pub async fn write(stream: &mut (impl AsyncWrite + Unpin), frames: &mut Vec<Frame>) -> io::Result<u64> {
    let parts = frames.iter().flat_map(|frame| [&frame.header[..], &frame.message.head, &frame.message.body]);
    let mut slices: Vec<_> = parts.filter(|part| !part.is_empty()).map(IoSlice::new).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match stream.write_vectored(rest).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut rest, written),
        }
        if !rest.is_empty() {
            exec::bulk_step().await;
        }
    }
    stream.flush().await?;
    Ok(frames.drain(..).map(|frame| (HEADER_BYTES + dispatch::size(&frame.message)) as u64).sum())
}

/// Reads frames. No method is cancel-safe.
pub struct Reader<R> {
    stream: R,
    /// Bytes from this stream. It also advances within a frame, which tells a slow link from a dead one.
    pub progress: Counter,
    total: Counter,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    /// The reader adds the bytes that it reads to `total`.
    pub fn new(stream: R, total: Counter) -> Self {
        Self { stream, progress: Counter::default(), total }
    }

    pub async fn header(&mut self) -> io::Result<Header> {
        let mut bytes = [0; HEADER_BYTES];
        self.fill(&mut bytes[..], HEADER_BYTES).await?;
        Header::parse(&bytes)
    }

    pub async fn payload(&mut self, header: Header) -> io::Result<Message> {
        if header.payload_bytes() > MESSAGE_BYTES_MAX {
            return Err(violation(format!("a frame of {} bytes exceeds the limit of {MESSAGE_BYTES_MAX}", header.payload_bytes())));
        }
        let mut head = Vec::with_capacity(header.head_bytes as usize);
        self.fill(&mut head, header.head_bytes as usize).await?;
        Ok(Message { head: head.into(), ..self.body(header.body_bytes as usize).await? })
    }

    /// Discards a payload without storing it.
    pub async fn skip(&mut self, header: Header) -> io::Result<()> {
        let mut payload = (&mut self.stream).take(header.payload_bytes() as u64);
        self.total.inc_by(tokio::io::copy(&mut payload, &mut tokio::io::sink()).await?);
        Ok(())
    }

    /// The next reply and its call id. Pings are skipped.
    pub async fn reply(&mut self) -> io::Result<(u64, Outcome)> {
        loop {
            let header = self.header().await?;
            let message = self.payload(header).await?;
            let error = match header.kind {
                Kind::Ping => continue,
                Kind::Request => return Err(violation("the server sent a request".into())),
                Kind::Reply => return Ok((header.id, Ok(message))),
                Kind::Unreachable => Error::Unreachable,
                Kind::OutcomeUnknown => Error::OutcomeUnknown,
                Kind::Refused => Error::Refused,
            };
            return Ok((header.id, Err(error(String::from_utf8_lossy(&message.head).into_owned()))));
        }
    }

    /// A message that has only its body.
    async fn body(&mut self, len: usize) -> io::Result<Message> {
        if len == 0 {
            return Ok(Message::default());
        }
        let mut body = AlignedBuf::for_overwrite(len);
        if len < BULK_BYTES_MIN {
            self.fill(&mut body[..], len).await?;
            return Ok(Message::from_parts(Bytes::new(), body.freeze()));
        }
        // The checksums of one piece prefetch the place of a later one. Copy and checksum together take less time than the copy alone.
        let mut crcs = Vec::with_capacity(len.div_ceil(BLOCK));
        for start in (0..len).step_by(GROUP_BYTES) {
            if start > 0 && start % STEP_BYTES < GROUP_BYTES && len - start >= BULK_BYTES_MIN {
                exec::bulk_step().await;
            }
            let piece = start..len.min(start + GROUP_BYTES);
            self.fill(&mut body[piece.clone()], piece.len()).await?;
            crcs.extend(block_crcs_in(&body, piece));
        }
        let body = body.freeze();
        Ok(Message { head: Bytes::new(), body: body.clone(), received: Some(Arc::new((body, crcs))), _guard: None })
    }

    async fn fill(&mut self, buffer: impl BufMut, len: usize) -> io::Result<()> {
        let mut buffer = buffer.limit(len);
        while buffer.has_remaining_mut() {
            match self.stream.read_buf(&mut buffer).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => self.progress.inc_by(read as u64),
            };
        }
        self.total.inc_by(len as u64);
        Ok(())
    }
}

/// Lets the receiver of a bulk message run while its bytes are in the CPU cache. A busy socket alone would not make its reader yield.
pub async fn yield_after(bytes: usize) {
    if bytes >= BULK_BYTES_MIN {
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::checksum::block_crcs;

    #[tokio::test]
    async fn a_large_body_is_checksummed_as_it_arrives() {
        for len in [0, 5000, BULK_BYTES_MIN, BULK_BYTES_MIN + GROUP_BYTES + 5000] {
            let sent = Message::from_parts("head".into(), (0..len).map(|at| (at % 251) as u8).collect());
            let mut wire = Vec::new();
            write(&mut wire, &mut vec![Frame::reply(1, Ok(sent.clone()))]).await.unwrap();
            let read = async |wire: &[u8]| Reader::new(wire, Counter::default()).reply().await.unwrap().1.unwrap();
            let (mut intact, crcs) = (read(&wire).await, block_crcs(&sent.body));
            assert!(intact == sent && intact.body_matches(&crcs));
            assert_eq!(intact.received.is_some(), len >= BULK_BYTES_MIN);

            *wire.last_mut().unwrap() ^= 1;
            let damaged = read(&wire).await;
            intact.body = damaged.body.clone();
            assert_eq!([damaged.body_matches(&crcs), intact.body_matches(&crcs)], [len == 0; 2]);
        }
    }

    #[test]
    fn a_call_id_names_its_request() {
        let request = RequestId::new(u64::MAX);
        assert_eq!([call_id(request, 7), call_id(None, u16::MAX)].map(request_of), [request, None]);
    }
}
