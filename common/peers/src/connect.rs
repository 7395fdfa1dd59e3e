//! A connection to another node, however it is made: TCP or TLS in a process, anything in a simulation.

use std::io;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A connected byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for T {}

/// Dials other nodes. Whoever calls it sets the time it may take.
#[async_trait]
pub trait Connect: Send + Sync + 'static {
    /// `address` is `host:port`, as the configuration or the list of members has it.
    async fn connect(&self, address: &str) -> io::Result<Box<dyn ByteStream>>;
}

/// Plaintext, whatever the other end would take.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpConnect;

#[async_trait]
impl Connect for TcpConnect {
    async fn connect(&self, address: &str) -> io::Result<Box<dyn ByteStream>> {
        Ok(Box::new(dial(address).await?))
    }
}

pub(crate) async fn dial(address: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    // What goes out in two small writes would wait for the other side's delayed acknowledgement, 40 ms.
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Implements `AsyncWrite` for a stream wrapper by passing every call to one of its fields.
#[macro_export]
macro_rules! delegate_writes {
    ($(impl<$inner:ident>)? for $wrapper:ty => $field:ident) => {
        const _: () = {
            use std::io::{IoSlice, Result};
            use std::pin::Pin;
            use std::task::{Context, Poll};

            use tokio::io::AsyncWrite;

            impl$(<$inner: AsyncWrite + Unpin>)? AsyncWrite for $wrapper {
                fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<Result<usize>> {
                    Pin::new(&mut self.$field).poll_write(cx, buf)
                }

                fn poll_write_vectored(
                    mut self: Pin<&mut Self>,
                    cx: &mut Context<'_>,
                    bufs: &[IoSlice<'_>],
                ) -> Poll<Result<usize>> {
                    Pin::new(&mut self.$field).poll_write_vectored(cx, bufs)
                }

                fn is_write_vectored(&self) -> bool {
                    self.$field.is_write_vectored()
                }

                fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
                    Pin::new(&mut self.$field).poll_flush(cx)
                }

                fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
                    Pin::new(&mut self.$field).poll_shutdown(cx)
                }
            }
        };
    };
}
