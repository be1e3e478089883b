//! A TCP relay on loopback that delays both directions, and can limit their rate. It needs no netem in the kernel.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 256 << 10;
/// Chunks in flight per direction. They allow over 10 GB/s at a round trip of 1 ms.
const CHUNKS_MAX: usize = 64;

/// Returns an address that leads to `server`. The rate applies to each direction of each connection. The relay ends with the process.
pub fn start(server: SocketAddr, round_trip: Duration, bytes_per_second: Option<NonZeroU64>) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            // A caller sees a stopped server as a closed connection.
            let _ = TcpStream::connect(server).and_then(|far| {
                forward(near.try_clone()?, far.try_clone()?, round_trip / 2, bytes_per_second)?;
                forward(far, near, round_trip / 2, bytes_per_second)
            });
        }
    });
    Ok(address)
}

fn forward(mut source: TcpStream, mut sink: TcpStream, delay: Duration, bytes_per_second: Option<NonZeroU64>) -> io::Result<()> {
    sink.set_nodelay(true)?;
    let (wire, arrivals) = mpsc::sync_channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);

    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut sent = Instant::now();
        while let Ok(len @ 1..) = source.read(&mut buffer) {
            let sending = bytes_per_second.map_or(0.0, |rate| len as f64 / rate.get() as f64);
            sent = sent.max(Instant::now()) + Duration::from_secs_f64(sending);
            if wire.send((sent + delay, buffer[..len].to_vec())).is_err() {
                break;
            }
        }
    });

    thread::spawn(move || {
        for (due, bytes) in arrivals {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if sink.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = sink.shutdown(Shutdown::Both);
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_arrive_in_order_and_never_early() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let round_trip = Duration::from_millis(20);
        let mut near = TcpStream::connect(start(server.local_addr().unwrap(), round_trip, NonZeroU64::new(20_000_000)).unwrap()).unwrap();
        let (mut far, sent, began) = (server.accept().unwrap().0, Vec::from_iter((0..1_000_000).map(|n| n as u8)), Instant::now());
        thread::spawn(move || io::copy(&mut far.try_clone().unwrap().take(1_000_000), &mut far));
        near.write_all(&sent).unwrap();
        let mut echoed = Vec::new();
        near.read_to_end(&mut echoed).unwrap();
        assert!(echoed == sent && began.elapsed() >= round_trip + Duration::from_millis(50));
    }
}
