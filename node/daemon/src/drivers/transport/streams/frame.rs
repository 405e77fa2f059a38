//! A frame: two big-endian `u32`, the number of messages acknowledged and the length, and then the message.

use std::io;

use futures::{AsyncRead, AsyncReadExt};

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    /// How many messages its sender has received since its previous frame.
    pub(super) acknowledged: u32,
    /// Empty in a keepalive.
    pub(super) message: Vec<u8>,
}

impl Frame {
    pub(super) fn encode(&self) -> Vec<u8> {
        let length = u32::try_from(self.message.len()).expect("a message is smaller than 4 GiB");
        [&self.acknowledged.to_be_bytes(), &length.to_be_bytes(), &self.message[..]].concat()
    }

    /// Of a message that is too large, one byte more than `max_bytes` is kept, so that the caller can reject it.
    pub(crate) async fn read(
        stream: &mut (impl AsyncRead + Unpin),
        max_bytes: usize,
    ) -> io::Result<Self> {
        let mut header = [[0; 4]; 2];
        stream.read_exact(header.as_flattened_mut()).await?;
        let [acknowledged, length] = header.map(u32::from_be_bytes);
        let mut body = stream.take(length.into());
        let mut message = vec![0; (length as usize).min(max_bytes + 1)];
        body.read_exact(&mut message).await?;
        if body.limit() > 0 {
            futures::io::copy(body, &mut futures::io::sink()).await?;
        }
        Ok(Self { acknowledged, message })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn version_1_is_read_past_an_oversized_message_and_up_to_a_truncated_one() {
        let frame = |acknowledged, message: &[u8]| Frame { acknowledged, message: message.into() };
        let mut bytes: &[u8] =
            b"\0\0\0\x07\0\0\0\x02hi\0\0\0\0\0\0\0\x05hello\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\x02h";
        assert!(bytes.starts_with(&frame(7, b"hi").encode()));
        for expected in [frame(7, b"hi"), frame(0, b"hel"), frame(256, b"")] {
            assert_eq!(Frame::read(&mut bytes, 2).await.unwrap(), expected);
        }
        assert!(Frame::read(&mut bytes, 2).await.is_err());
    }
}
