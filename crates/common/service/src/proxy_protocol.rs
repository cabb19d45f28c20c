//! Reads the PROXY protocol header, with which a load balancer names the client of a TCP connection.
//!
//! The specification is `doc/proxy-protocol.txt` in HAProxy's sources.

use std::io;
use std::net::SocketAddr;

use proxy_header::{ParseConfig, ProxyHeader};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The length of the shortest header, `PROXY UNKNOWN\r\n`.
const HEADER_BYTES_MIN: usize = 15;
/// The length of the longest header of version 1, which is a line of text.
const V1_BYTES_MAX: usize = 107;
/// The first bytes of a header of version 2, which is binary.
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The most bytes of addresses and extensions in a header of version 2.
const V2_PAYLOAD_BYTES_MAX: usize = 4_096;

/// Reads a header of version 1 or 2, and not one byte more. Returns the client's address, or `None` if the load
/// balancer names no client, as in its own health checks.
///
/// # Errors
/// `InvalidData` if the connection does not begin with a valid header. The caller must limit the time of the call.
pub async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let mut header = vec![0; HEADER_BYTES_MIN];
    stream.read_exact(&mut header).await?;

    if header.starts_with(V2_SIGNATURE) {
        // The fixed part has 16 bytes. Its last two bytes are the length of the rest.
        let length = [header[HEADER_BYTES_MIN - 1], stream.read_u8().await?];
        header.push(length[1]);

        let payload_bytes = usize::from(u16::from_be_bytes(length));
        if payload_bytes > V2_PAYLOAD_BYTES_MAX {
            return Err(invalid("the PROXY protocol header is too long"));
        }

        let fixed_bytes = header.len();
        header.resize(fixed_bytes + payload_bytes, 0);
        stream.read_exact(&mut header[fixed_bytes..]).await?;
    } else if header.starts_with(b"PROXY ") {
        while !header.ends_with(b"\n") && header.len() < V1_BYTES_MAX {
            header.push(stream.read_u8().await?);
        }
    }

    let (parsed, _) = ProxyHeader::parse(&header, ParseConfig::default()).map_err(invalid)?;
    let client = parsed.proxied_address().map(|addresses| addresses.source);
    Ok(client.map(|client| SocketAddr::new(client.ip().to_canonical(), client.port())))
}

fn invalid(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_exactly_the_header() {
        let binary = |rest: &[u8]| [V2_SIGNATURE, rest].concat();
        let cases = [
            (
                b"PROXY TCP4 203.0.113.7 10.1.0.11 5000 443\r\n".to_vec(),
                Some("203.0.113.7:5000"),
            ),
            (
                b"PROXY TCP6 2001:db8::7 2001:db8::1 5000 443\r\n".to_vec(),
                Some("[2001:db8::7]:5000"),
            ),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (
                binary(b"\x21\x11\x00\x0c\xcb\x00\x71\x07\x0a\x01\x00\x0b\x13\x88\x01\xbb"),
                Some("203.0.113.7:5000"),
            ),
            (binary(b"\x20\x00\x00\x00"), None),
        ];

        for (header, expected) in cases {
            let input = [header.as_slice(), b"GET /"].concat();
            let mut rest = input.as_slice();
            let client = read_header(&mut rest).await.unwrap();

            assert_eq!(client.map(|client| client.to_string()).as_deref(), expected);
            assert_eq!(rest, b"GET /");
        }
    }

    #[tokio::test]
    async fn rejects_anything_else() {
        for input in [
            b"GET /readyz HTTP/1.0\r\n\r\n".to_vec(),
            b"PROXY TCP4 nobody 10.1.0.11 5000 443\r\n".to_vec(),
            [b"PROXY ".as_slice(), &[b'x'; 200]].concat(),
            [V2_SIGNATURE, b"\x21\x11\xff\xff"].concat(),
            [V2_SIGNATURE, b"\x21\x11\x00\x01\x00"].concat(),
        ] {
            let error = read_header(&mut input.as_slice()).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{input:?}");
        }
    }
}
