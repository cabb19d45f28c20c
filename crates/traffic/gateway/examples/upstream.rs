//! Minimal upstream for gateway benchmarks. It returns a constant response without parsing the request.
//!
//! Usage: `upstream ADDRESS DIR`. Writes a CA certificate and a gateway certificate to `DIR`.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;

use dujiang_pki::testing::TestCa;
use dujiang_pki::{Acceptor, AllowedPeers, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::server::TlsStream;

const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 27\r\n\r\n{\"measure\":\"1000.00\",\"n\":1}";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<Infallible, Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, dir] = &arguments[..] else {
        return Err("usage: upstream ADDRESS DIR".into());
    };

    let authority = TestCa::default();
    authority
        .bundle("dc/a/gateway")
        .write(&Path::new(dir).join("gateway.pem"))?;
    std::fs::write(
        Path::new(dir).join("authority.pem"),
        authority.ca().certificate(),
    )?;

    let instance = authority.identity("dc/a/application/shop");
    let acceptor = Acceptor::new(&instance, AllowedPeers::roles(&[Role::Gateway]))?;
    let listener = TcpListener::bind(address.parse::<SocketAddr>()?).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let acceptor = acceptor.clone();
        tokio::spawn(async move {
            let (stream, _) = acceptor.accept(stream).await?;
            serve(stream).await
        });
    }
}

/// Serves bodiless requests until the peer disconnects.
async fn serve(mut stream: TlsStream<TcpStream>) -> std::io::Result<()> {
    let mut buffer = vec![0; 16 << 10];
    let mut filled = 0;
    loop {
        match stream.read(&mut buffer[filled..]).await? {
            0 => return Ok(()),
            read => filled += read,
        }
        if buffer[..filled].ends_with(b"\r\n\r\n") {
            filled = 0;
            stream.write_all(RESPONSE).await?;
            stream.flush().await?;
        }
    }
}
