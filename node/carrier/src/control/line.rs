//! Lines of bounded length.

use std::{io, mem};

use futures::StreamExt;
use tokio::io::AsyncRead;
use tokio_util::{
    bytes::{Buf, Bytes, BytesMut},
    codec::{AnyDelimiterCodec, Decoder, FramedRead},
};

/// The longest line, in bytes.
pub(crate) const MAX_LINE: usize = 1024 * 1024;

/// A line, or why there is none.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// Without its end.
    Text(Bytes),
    /// It was too long, and was skipped.
    TooLong,
    /// The other side has closed.
    End,
}

/// The lines of a stream. A last line without its end is dropped.
pub(crate) struct Lines<R>(FramedRead<R, Codec>);

impl<R: AsyncRead + Unpin> Lines<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self(FramedRead::new(reader, Codec { split: splitter(), is_too_long: false }))
    }

    /// Reads the next line. Cancel safe.
    pub(crate) async fn next(&mut self) -> io::Result<Line> {
        self.0.next().await.unwrap_or(Ok(Line::End))
    }
}

/// Not `LinesCodec`: a line that is not UTF-8 must get a reply like any other malformed request.
fn splitter() -> AnyDelimiterCodec {
    AnyDelimiterCodec::new_with_max_length(b"\n".to_vec(), Vec::new(), MAX_LINE)
}

/// Yields an overlong line as an item once it has ended, because an error would end the stream.
struct Codec {
    split: AnyDelimiterCodec,
    is_too_long: bool,
}

impl Decoder for Codec {
    type Item = Line;
    type Error = io::Error;

    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Line>> {
        loop {
            match self.split.decode(buffer) {
                Ok(None) => return Ok(None),
                Ok(Some(_)) if mem::take(&mut self.is_too_long) => return Ok(Some(Line::TooLong)),
                Ok(Some(line)) => return Ok(Some(Line::Text(line))),
                Err(_) => {
                    buffer.advance(MAX_LINE);
                    *self = Self { split: splitter(), is_too_long: true };
                }
            }
        }
    }

    fn decode_eof(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Line>> {
        self.decode(buffer)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn a_line_that_is_too_long_is_skipped() {
        let mut bytes = vec![b'x'; 3 * MAX_LINE];
        bytes.extend_from_slice(b"\nnext\nrest");
        let mut lines = Lines::new(&bytes[..]);
        assert_eq!(lines.next().await.expect("reads"), Line::TooLong);
        assert_eq!(lines.next().await.expect("reads"), Line::Text("next".into()));
        assert_eq!(lines.next().await.expect("reads"), Line::End);
    }

    #[tokio::test]
    async fn the_limit_is_exact_and_bytes_are_unchanged() {
        let longest = vec![0xff; MAX_LINE];
        let bytes = [&longest[..], b"\n", &longest, b"x\n\r\n"].concat();
        let mut lines = Lines::new(&bytes[..]);
        assert_eq!(lines.next().await.expect("reads"), Line::Text(longest.into()));
        assert_eq!(lines.next().await.expect("reads"), Line::TooLong);
        assert_eq!(lines.next().await.expect("reads"), Line::Text("\r".into()));
    }

    #[tokio::test]
    async fn a_cancelled_read_loses_nothing() {
        let (reader, mut writer) = tokio::io::duplex(64);
        let mut lines = Lines::new(reader);
        writer.write_all(b"first ").await.expect("writes");
        assert!(lines.next().now_or_never().is_none());
        writer.write_all(b"half\n").await.expect("writes");
        assert_eq!(lines.next().await.expect("reads"), Line::Text("first half".into()));
    }
}
