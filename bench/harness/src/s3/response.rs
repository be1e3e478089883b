//! Reads an HTTP/1.1 response into a reused buffer.

use anyhow::{Context, bail, ensure};
use std::io::{BufRead, Read};

const HEAD_BYTES_MAX: u64 = 64 << 10;
const BODY_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub keep_alive: bool,
}

pub fn parse(stream: &mut impl BufRead, body: &mut Vec<u8>) -> anyhow::Result<Response> {
    let head = until_blank_line(stream)?;
    let mut headers = [httparse::EMPTY_HEADER; 100];
    let mut response = httparse::Response::new(&mut headers);
    response.parse(&head).context("the reply is not HTTP")?;
    let status = response.code.context("the reply has no status")?;
    let header = |name: &str| response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value);
    let has = |name: &str, value: &[u8]| header(name).is_some_and(|found| found.eq_ignore_ascii_case(value));
    let mut keep_alive = response.version == Some(1) && !has("connection", b"close");
    body.clear();
    match header("content-length") {
        _ if status == 204 => {}
        _ if has("transfer-encoding", b"chunked") => chunks(stream, body)?,
        Some(length) => append(stream, body, std::str::from_utf8(length)?.parse().context("invalid Content-Length")?)?,
        None => {
            stream.take(BODY_BYTES_MAX).read_to_end(body)?;
            keep_alive = false;
        }
    }
    Ok(Response { status, keep_alive })
}

fn until_blank_line(stream: &mut impl BufRead) -> anyhow::Result<Vec<u8>> {
    let (mut lines, mut stream) = (Vec::with_capacity(1024), stream.take(HEAD_BYTES_MAX));
    loop {
        match stream.read_until(b'\n', &mut lines)? {
            0 => bail!("the connection ended without a complete HTTP reply"),
            1 | 2 => return Ok(lines),
            _ => {}
        }
    }
}

fn chunks(stream: &mut impl BufRead, body: &mut Vec<u8>) -> anyhow::Result<()> {
    loop {
        let mut line = Vec::new();
        stream.take(HEAD_BYTES_MAX).read_until(b'\n', &mut line)?;
        let Ok(httparse::Status::Complete((_, bytes))) = httparse::parse_chunk_size(&line) else { bail!("invalid chunk size") };
        append(stream, body, bytes)?;
        until_blank_line(stream)?;
        if bytes == 0 {
            return Ok(());
        }
    }
}

fn append(stream: &mut impl BufRead, body: &mut Vec<u8>, bytes: u64) -> anyhow::Result<()> {
    ensure!(bytes <= BODY_BYTES_MAX - body.len() as u64, "the reply is too large");
    ensure!(stream.take(bytes).read_to_end(body)? as u64 == bytes, "the reply was cut short");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_framing_ends_at_the_next_response() {
        let mut stream: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nabHTTP/1.1 204 No Content\r\n\r\n\
            HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nc\r\n2;x\r\nde\r\n0\r\nA: b\r\n\r\nHTTP/1.0 403 No\r\n\r\nrest";
        let mut body = Vec::new();
        for (status, keep_alive, text) in [(200, true, "ab"), (204, true, ""), (200, true, "cde"), (403, false, "rest")] {
            assert_eq!(parse(&mut stream, &mut body).unwrap(), Response { status, keep_alive });
            assert_eq!(body, text.as_bytes());
        }
        assert!(parse(&mut &b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab"[..], &mut body).is_err());
    }
}
