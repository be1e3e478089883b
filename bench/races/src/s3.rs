//! Anonymous S3 requests for the files of the shared directory.

use crate::require;
use crate::run::{Fault, Result};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

pub struct Directory {
    address: SocketAddr,
    /// The bucket and the directory's key.
    prefix: String,
}

impl Directory {
    /// `location` is `ADDRESS/BUCKET/DIRECTORY`.
    pub fn at(location: &str) -> Option<Self> {
        let (address, prefix) = location.split_once('/')?;
        Some(Self { address: address.parse().ok()?, prefix: prefix.into() })
    }

    /// `None` if the download broke off, which it may do when the file changes meanwhile.
    pub fn get(&self, name: &str, offset: usize, len: usize) -> Result<Option<Vec<u8>>> {
        let body = self.request("GET", name, &format!("Range: bytes={offset}-{}", offset + len - 1), &[])?;
        Ok(Some(body).filter(|body| body.len() == len))
    }

    pub fn put(&self, name: &str, data: &[u8]) -> Result {
        self.request("PUT", name, &format!("Content-Length: {}", data.len()), data).map(drop)
    }

    fn request(&self, method: &str, name: &str, header: &str, body: &[u8]) -> Result<Vec<u8>> {
        let Self { address, prefix } = self;
        let mut stream = TcpStream::connect(address)?;
        let head = format!("{method} /{prefix}/{name} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{header}\r\n\r\n");
        stream.write_all(&[head.as_bytes(), body].concat())?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        require!(response.starts_with(b"HTTP/1.1 20"), "{method} {name}: {}", String::from_utf8_lossy(&response));
        let head_end = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").ok_or_else(|| Fault("a cut HTTP header".into()))?;
        Ok(response.split_off(head_end + 4))
    }
}
