//! Sends its standard input to a server over TLCP, and prints the cipher suite and the answer. No other client that we
//! can install speaks TLCP. This client does not verify the server, so use it only for tests.
//!
//! ```text
//! printf 'GET /readyz HTTP/1.0\r\n\r\n' | tlcp-client 127.0.11.1:8080
//! ```

use std::error::Error;
use std::net::TcpStream;
use std::{env, io};

use variant_ssl::ssl::{Ssl, SslContext, SslMethod, SslOptions};

fn main() -> Result<(), Box<dyn Error>> {
    let address = env::args().nth(1).ok_or("usage: tlcp-client HOST:PORT")?;
    let mut context = SslContext::builder(SslMethod::ntls_client())?;
    context.enable_ntls();
    context.set_options(SslOptions::DONT_INSERT_EMPTY_FRAGMENTS);

    let mut stream = Ssl::new(&context.build())?.connect(TcpStream::connect(address)?)?;
    let suite = stream.ssl().current_cipher().ok_or("no cipher suite")?;
    println!("Ciphersuite: {}", suite.name());

    io::copy(&mut io::stdin(), &mut stream)?;
    io::copy(&mut stream, &mut io::stdout())?;
    Ok(())
}
