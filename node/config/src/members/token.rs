//! The join token: `lb1-INVITER-SECRET`, both parts in base32.
//!
//! INVITER holds the inviting host's key and addresses, and a checksum so that a mistyped token makes no
//! connection. Expiry and uses are known to the inviter only.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE32_DNSSEC as BASE32;
use libp2p::PeerId;
use serde::{Deserialize, Serialize};

use super::{Address, Hash, Key};

const PREFIX: &str = "lb1";
const SECRET_BYTES: usize = 20;
const CHECKSUM_BYTES: usize = 4;

/// The part of a token that admits its holder.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(String);

impl Secret {
    pub fn generate() -> Result<Self, getrandom::Error> {
        let mut bytes = [0; SECRET_BYTES];
        getrandom::fill(&mut bytes)?;
        Ok(Self(BASE32.encode(&bytes)))
    }

    /// What the inviter stores in its place.
    pub fn hash(&self) -> Hash {
        Hash::of(self.0.as_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Secret")
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    pub inviter: Key,
    pub addresses: Vec<Address>,
    pub secret: Secret,
}

impl Token {
    fn decode(text: &str) -> Option<Self> {
        let [PREFIX, inviter, secret] = text.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let bytes = BASE32.decode(inviter.as_bytes()).ok()?;
        let (sum, bytes) = bytes.split_at_checked(CHECKSUM_BYTES)?;
        if sum != checksum(bytes) || BASE32.decode(secret.as_bytes()).ok()?.len() != SECRET_BYTES {
            return None;
        }
        let (length, bytes) = bytes.split_first()?;
        let (key, addresses) = bytes.split_at_checked(usize::from(*length))?;
        let addresses = str::from_utf8(addresses).ok()?.split(',').map(str::parse);
        Some(Self {
            inviter: Key(PeerId::from_bytes(key).ok()?),
            addresses: addresses.collect::<Result<_, _>>().ok()?,
            secret: Secret(secret.to_owned()),
        })
    }
}

fn checksum(bytes: &[u8]) -> Vec<u8> {
    blake3::hash(bytes).as_bytes()[..CHECKSUM_BYTES].to_vec()
}

impl fmt::Display for Token {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.inviter.0.to_bytes();
        let length = u8::try_from(key.len()).expect("a peer id has at most 66 bytes");
        let addresses: Vec<String> = self.addresses.iter().map(Address::to_string).collect();
        let bytes = [&[length], &key[..], addresses.join(",").as_bytes()].concat();
        let inviter = BASE32.encode(&[checksum(&bytes), bytes].concat());
        write!(out, "{PREFIX}-{inviter}-{}", self.secret.0)
    }
}

impl FromStr for Token {
    type Err = String;

    /// Ignores letter case, and the white space that line wrapping adds.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.split_whitespace().collect::<String>().to_ascii_lowercase();
        Self::decode(&text).ok_or_else(|| {
            format!(
                "the token is incomplete or mistyped; copy the whole line that `lifeboat invite` \
                 printed, starting with {PREFIX}-"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_wrapping_but_not_a_typo() {
        let addresses = ["[fd00::1]:7420", "a1.example.com:1"].map(|text| text.parse().unwrap());
        let secret = Secret::generate().unwrap();
        let token = Token { inviter: Key(PeerId::random()), addresses: addresses.into(), secret };
        let text = token.to_string();
        assert_eq!(format!(" {}\n{}\n", &text[..40], &text[40..]).parse(), Ok(token.clone()));
        assert!((0..text.len()).all(|length| text[..length].parse::<Token>().is_err()));
        let typo = if &text[20..21] == "a" { "b" } else { "a" };
        assert!(format!("{}{typo}{}", &text[..20], &text[21..]).parse::<Token>().is_err());
        assert!(!format!("{token:?}").contains(&token.secret.0));
    }
}
