//! Writes the queued responses of a connection.

use std::io;

use bytes::BytesMut;
use ledgermq_edge::request::Arrival;
use ledgermq_listener::ClientStream;
use ledgermq_remoting::codes::response;
use tokio::io::{AsyncWriteExt as _, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{Connection, IDLE_TIME, Out};

/// Answers are packed together up to this; a longer body is written from where it lies.
const PACKED_BYTES_MAX: usize = 64 * 1024;

/// Writes what is queued, as much at a time as there is, until the connection is closed.
/// Returns the stream, still open, if every response was written.
pub(super) async fn write_out(
    mut write: WriteHalf<ClientStream>,
    mut queued: mpsc::Receiver<Out>,
    connection: Connection,
) -> Option<WriteHalf<ClientStream>> {
    let closing = &connection.0.closing;
    let written = async {
        let mut packed = BytesMut::new();
        let mut awaited = Vec::new();
        loop {
            let first = tokio::select! {
                biased;
                out = queued.recv() => out,
                () = closing.cancelled() => queued.try_recv().ok(),
            };
            let Some(mut out) = first else { break };
            loop {
                if let Out::Frame(_, arrival) = &out
                    && arrival.is_awaited()
                {
                    arrival.begin();
                    awaited.push(arrival.clone());
                }
                let body = pack(out, &mut packed);
                if !body.is_empty() || packed.len() >= PACKED_BYTES_MAX {
                    write_all(&mut write, &packed).await?;
                    packed.clear();
                    write_all(&mut write, &body).await?;
                }
                match queued.try_recv() {
                    Ok(next) => out = next,
                    Err(_) => break,
                }
            }
            write_all(&mut write, &packed).await?;
            packed.clear();
            write.flush().await?;
            awaited.drain(..).for_each(|arrival: Arrival| arrival.confirm());
        }
        io::Result::Ok(())
    };
    let written = written.await;
    if let Err(error) = &written {
        tracing::debug!(peer = %connection.0.peer, %error, "failed to write responses");
    }
    closing.cancel();
    written.is_ok().then_some(write)
}

/// Puts the frame behind what is packed, and returns a body that is too long to be copied.
fn pack(out: Out, packed: &mut BytesMut) -> bytes::Bytes {
    let frame = match out {
        Out::Frame(frame, _) => frame,
        Out::Text(text) => {
            packed.extend_from_slice(text.as_bytes());
            return bytes::Bytes::new();
        }
    };
    if let Err(error) = frame.encode_head(frame.body.len(), packed) {
        // Nothing of it was written. The client must hear something, or it waits in vain.
        tracing::error!(code = frame.code, %error, "failed to encode a response");
        let refusal = frame.answer(response::SYSTEM_ERROR).with_remark(error.to_string());
        let _ = refusal.encode(packed);
        return bytes::Bytes::new();
    }
    if frame.body.len() >= PACKED_BYTES_MAX {
        return frame.body;
    }
    packed.extend_from_slice(&frame.body);
    bytes::Bytes::new()
}

async fn write_all(write: &mut WriteHalf<ClientStream>, bytes: &[u8]) -> io::Result<()> {
    if bytes.is_empty() {
        return Ok(());
    }
    timeout(IDLE_TIME, write.write_all(bytes)).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
