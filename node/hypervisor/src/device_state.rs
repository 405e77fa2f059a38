//! A VM's firmware variables and TPM state, on their way from its replica to a host that recovers it on shared storage.

use serde::{Deserialize, Serialize};

/// Flash is erased in blocks of this size, so most of a large file is blocks of one byte.
const BLOCK_BYTES: usize = 4096;

/// One file of a recovery point. Holds the guest's secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeviceState {
    /// Its path on the VM's host.
    pub name: String,
    /// `None` if only the name was asked for.
    parts: Option<Vec<Part>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Part {
    Repeated { byte: u8, count: usize },
    Bytes(Vec<u8>),
}

impl DeviceState {
    /// With or without its contents.
    pub fn new(name: String, contents: Option<&[u8]>) -> Self {
        let encode = |contents: &[u8]| {
            let mut parts = Vec::new();
            for block in contents.chunks(BLOCK_BYTES) {
                let is_uniform = block.iter().all(|it| *it == block[0]);
                match parts.last_mut() {
                    _ if !is_uniform => parts.push(Part::Bytes(block.into())),
                    Some(Part::Repeated { byte, count }) if *byte == block[0] => {
                        *count += block.len()
                    }
                    _ => parts.push(Part::Repeated { byte: block[0], count: block.len() }),
                }
            }
            parts
        };
        Self { name, parts: contents.map(encode) }
    }

    /// `None` if they were not sent, or are longer than this.
    pub fn contents(&self, most_bytes: usize) -> Option<Vec<u8>> {
        let mut contents = Vec::new();
        for part in self.parts.as_ref()? {
            match part {
                Part::Repeated { byte, count } => {
                    let length =
                        contents.len().checked_add(*count).filter(|it| *it <= most_bytes)?;
                    contents.resize(length, *byte);
                }
                Part::Bytes(bytes) => contents.extend(bytes),
            }
        }
        (contents.len() <= most_bytes).then_some(contents)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_flash_image_travels_in_few_bytes_and_a_larger_one_is_refused() {
        let mut flash = vec![0xff; (64 << 20) + 100];
        flash[5000..5003].copy_from_slice(b"key");
        flash[1 << 20..2 << 20].fill(0);
        let sent = serde_json::to_vec(&DeviceState::new("vars".into(), Some(&flash))).unwrap();
        assert!(sent.len() < 5 * BLOCK_BYTES, "{}", sent.len());
        let received: DeviceState = serde_json::from_slice(&sent).unwrap();
        assert_eq!(received.contents(flash.len() - 1), None);
        assert!(received.contents(flash.len()) == Some(flash));
        assert_eq!(DeviceState::new("vars".into(), None).contents(usize::MAX), None);
    }
}
