//! Serves a disk image to one trusted client over the Network Block Device protocol, with the "oldstyle" handshake and
//! simple replies. The constants are from the protocol's specification, `proto.md` of the NBD project.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufStream};
use tokio::net::UnixListener;
use tokio::sync::Mutex;

use super::image::Image;

const OLDSTYLE_MAGIC: u64 = 0x4202_8186_1253;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
/// `NBD_FLAG_HAS_FLAGS` and `NBD_FLAG_SEND_FLUSH`.
const FLAGS: u32 = 0b101;
const READ: u16 = 0;
const WRITE: u16 = 1;
const FLUSH: u16 = 3;

/// Serves the first client of `listener` until the client disconnects or the image fails.
pub(super) async fn serve(
    listener: UnixListener,
    image: &Mutex<Image>,
    size_bytes: u64,
) -> io::Result<!> {
    let mut stream = BufStream::new(listener.accept().await?.0);
    stream.write_all(b"NBDMAGIC").await?;
    stream.write_u64(OLDSTYLE_MAGIC).await?;
    stream.write_u64(size_bytes).await?;
    stream.write_u32(FLAGS).await?;
    stream.write_all(&[0; 124]).await?;

    loop {
        stream.flush().await?;
        let magic = stream.read_u32().await?;
        let _flags = stream.read_u16().await?;
        let command = stream.read_u16().await?;
        let cookie = stream.read_u64().await?;
        let offset = stream.read_u64().await?;
        let length = stream.read_u32().await? as usize;

        let mut reply = Vec::new();
        match (magic, command) {
            (REQUEST_MAGIC, READ) => reply = image.lock().await.read(offset, length).await?,
            (REQUEST_MAGIC, WRITE) => {
                let mut data = vec![0; length];
                stream.read_exact(&mut data).await?;
                image.lock().await.write(offset, &data).await?;
            }
            (REQUEST_MAGIC, FLUSH) => image.lock().await.flush().await?,
            _ => return Err(io::ErrorKind::ConnectionAborted.into()),
        }

        stream.write_u32(REPLY_MAGIC).await?;
        stream.write_u32(0).await?;
        stream.write_u64(cookie).await?;
        stream.write_all(&reply).await?;
    }
}
