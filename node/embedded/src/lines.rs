//! Reading lines of bounded length from a peer that may send anything.

use std::io;

use futures::StreamExt;
use tokio::io::AsyncRead;
use tokio_util::{
    bytes::{Bytes, BytesMut},
    codec::{AnyDelimiterCodec, Decoder, FramedRead},
};

/// Longest line that either side of a control connection accepts, in bytes.
pub(crate) const MAX_LINE: usize = 1 << 20;

/// The lines of a stream.
#[derive(Debug)]
pub(crate) struct Lines<R>(FramedRead<R, Codec>);

impl<R: AsyncRead + Unpin> Lines<R> {
    pub(crate) fn new(reader: R) -> Self {
        // Not `LinesCodec`: a line that is not UTF-8 must not end the connection.
        let split = AnyDelimiterCodec::new_with_max_length(b"\n".to_vec(), Vec::new(), MAX_LINE);
        Self(FramedRead::new(reader, Codec(split)))
    }

    /// Reads the next line without its line end; `None` at the end of the stream. Cancel safe.
    ///
    /// # Errors
    /// `InvalidData` if the line is longer than [`MAX_LINE`], `UnexpectedEof` if the stream ends
    /// within a line. The stream is unusable afterwards.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        self.0.next().await.transpose()
    }
}

#[derive(Debug)]
struct Codec(AnyDelimiterCodec);

impl Decoder for Codec {
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Bytes>> {
        self.0.decode(buffer).map_err(|_| {
            let message = format!("a line is longer than {MAX_LINE} bytes");
            io::Error::new(io::ErrorKind::InvalidData, message)
        })
    }

    fn decode_eof(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Bytes>> {
        match self.decode(buffer)? {
            None if !buffer.is_empty() => {
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the line has no end"))
            }
            line => Ok(line),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_limit_is_exact_and_bytes_are_unchanged() {
        let longest = vec![0xff; MAX_LINE];
        let bytes = [&longest[..], b"\n", &longest, b"x\n"].concat();
        let mut lines = Lines::new(&bytes[..]);
        assert_eq!(lines.next().await.unwrap(), Some(longest.into()));
        assert_eq!(lines.next().await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn a_stream_may_end_only_between_lines() {
        let mut lines = Lines::new(&b"one\n"[..]);
        assert_eq!(lines.next().await.unwrap(), Some("one".into()));
        assert_eq!(lines.next().await.unwrap(), None);
        let error = Lines::new(&b"one"[..]).next().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}
