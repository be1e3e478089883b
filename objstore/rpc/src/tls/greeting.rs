//! The first exchange on a connection: the caller names a service, and both sides name their release.

use super::Stream;
use super::frame::{self, Frame, GREETING_BYTES, Kind, Reader};
use crate::{Error, Message, Release, Service};
use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Leaves room for the fields of later releases.
const INTRODUCTION_BYTES_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 64;

pub fn introduction() -> Message {
    Message::new(&Release::current(), Bytes::new()).expect("a release encodes")
}

/// The name is printed in logs and tables.
pub fn parse_introduction(message: &Message) -> Result<Release, Error> {
    let is_printable = |name: &str| (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic());
    let release = message.value::<Release>().ok().filter(|release| is_printable(&release.name));
    release.ok_or_else(|| Error::Refused("the greeting does not name a release".into()))
}

/// Greets a server, and returns its release or its refusal.
pub async fn send(stream: &mut Stream, service: Service) -> io::Result<Result<Release, Error>> {
    stream.write_all(&frame::greeting(service)).await?;
    frame::write(stream, &mut vec![Frame::new(Kind::Request, 0, introduction())]).await?;
    let (_, answer) = Reader::new(stream, Counter::default()).reply().await?;
    Ok(answer.and_then(|answer| parse_introduction(&answer)))
}

/// Reads a caller's greeting.
pub async fn receive(stream: &mut Stream) -> io::Result<Result<(Service, Release), Error>> {
    let mut greeting = [0; GREETING_BYTES];
    stream.read_exact(&mut greeting).await?;
    let service = match frame::parse_greeting(&greeting) {
        Ok(service) => service,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let mut reader = Reader::new(stream, Counter::default());
    let header = reader.header().await?;
    let is_introduction = (header.kind, header.id) == (Kind::Request, 0) && header.payload_bytes() <= INTRODUCTION_BYTES_MAX;
    let message = if is_introduction { reader.payload(header).await? } else { Message::default() };
    Ok(parse_introduction(&message).map(|release| (service, release)))
}

/// Admits the caller.
pub async fn accept(stream: &mut Stream) -> io::Result<()> {
    frame::write(stream, &mut vec![Frame::reply(0, Ok(introduction()))]).await.map(drop)
}
