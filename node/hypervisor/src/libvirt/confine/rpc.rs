//! Reads the few messages of libvirt's RPC protocol that a migration sends to its destination.
//!
//! The numbers and the XDR layouts are those of libvirt's `virnetprotocol.x`, `virkeepaliveprotocol.x` and `remote_protocol.x`.

use std::io::{self, Read};

use crate::libvirt::api::failure::Failure;

pub(crate) const REMOTE: u32 = 0x2000_8086;
const KEEPALIVE: u32 = 0x6b65_6570;
const CALL: u32 = 0;
const REPLY: u32 = 1;
const MESSAGE: u32 = 2;
pub(super) const OPEN: u32 = 1;
pub(crate) const PREPARE: u32 = 303;
pub(crate) const FINISH: u32 = 306;
/// Close, supports-feature, auth-list, auth-polkit, and the two calls about close callbacks.
const HOUSEKEEPING: [u32; 6] = [2, 60, 66, 70, 360, 361];
/// The length, program, version, procedure, type, serial number and status.
const HEADER_BYTES: usize = 28;
const LONGEST_BYTES: usize = 32 << 20;

pub(super) enum Call<'a> {
    Housekeeping,
    Open { uri: &'a str },
    Prepare(Migrate<'a>),
    Finish(Migrate<'a>),
}

pub(super) struct Migrate<'a> {
    /// The parameters that are strings.
    pub(super) texts: Vec<(&'a str, &'a str)>,
    pub(super) cookie: &'a str,
    pub(super) flags: u32,
}

impl<'a> Migrate<'a> {
    pub(super) fn require(&self, key: &str) -> Result<&'a str, Failure> {
        match Vec::from_iter(self.texts.iter().filter(|it| it.0 == key))[..] {
            [(_, value)] => Ok(value),
            _ => Err(Failure::Refused(format!("the parameter {key} must be given once"))),
        }
    }
}

/// One whole message, with its length.
pub(crate) fn read(mut from: impl Read) -> io::Result<Vec<u8>> {
    let mut prefix = [0; 4];
    from.read_exact(&mut prefix)?;
    let (length, mut message) = (u32::from_be_bytes(prefix) as usize, prefix.to_vec());
    if (HEADER_BYTES..=LONGEST_BYTES).contains(&length)
        && from.take(length as u64 - 4).read_to_end(&mut message)? == length - 4
    {
        return Ok(message);
    }
    Err(io::ErrorKind::InvalidData.into())
}

pub(super) fn decode(message: &[u8]) -> Result<Call<'_>, Failure> {
    let mut xdr = Xdr(message);
    let header = [(); HEADER_BYTES / 4].map(|()| xdr.word().unwrap_or(u32::MAX));
    let call = match header {
        [_, KEEPALIVE, 1, _, MESSAGE, _, 0] => Some(Call::Housekeeping),
        [_, REMOTE, 1, procedure, CALL, _, 0] if HOUSEKEEPING.contains(&procedure) => {
            Some(Call::Housekeeping)
        }
        [_, REMOTE, 1, OPEN, CALL, _, 0] => {
            xdr.word().filter(|it| *it == 1).and_then(|_| xdr.text()).map(|uri| Call::Open { uri })
        }
        [_, REMOTE, 1, PREPARE, CALL, _, 0] => xdr.migrate().map(Call::Prepare),
        [_, REMOTE, 1, FINISH, CALL, _, 0] => xdr.migrate().map(Call::Finish),
        [_, _, _, procedure, ..] => {
            return Err(Failure::Refused(format!(
                "libvirt's call {procedure} is no part of a migration"
            )));
        }
    };
    call.ok_or_else(|| Failure::Refused("the call is malformed".into()))
}

/// False only if a message from [`read`] surely leaves the destination without a complete copy.
pub(crate) fn may_complete_migration(message: &[u8]) -> bool {
    match decode(message) {
        // Its last word says whether the migration has failed.
        Ok(Call::Finish(_)) => message.ends_with(&[0; 4]),
        Ok(_) => false,
        Err(_) => true,
    }
}

/// The reply with which libvirt would deny a message from [`read`].
pub(crate) fn denial(message: &[u8], why: &str) -> Vec<u8> {
    use virt::sys::{VIR_ERR_ERROR, VIR_ERR_OPERATION_DENIED, VIR_FROM_RPC};
    let (status, is_present) = (1, 1);
    framed(&[
        &message[4..16],
        &words(&[REPLY]),
        &message[20..24],
        &words(&[status, VIR_ERR_OPERATION_DENIED, VIR_FROM_RPC, is_present]),
        &string(why),
        // No domain, further strings, numbers or network.
        &words(&[VIR_ERR_ERROR, 0, 0, 0, 0, 0, 0, 0]),
    ])
}

pub(crate) fn framed(parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [words(&[body.len() as u32 + 4]), body].concat()
}

pub(crate) fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|it| it.to_be_bytes()).collect()
}

pub(crate) fn string(text: &str) -> Vec<u8> {
    let mut bytes = [&words(&[text.len() as u32]), text.as_bytes()].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

struct Xdr<'a>(&'a [u8]);

impl<'a> Xdr<'a> {
    fn word(&mut self) -> Option<u32> {
        Some(u32::from_be_bytes(self.0.split_off(..4)?.try_into().ok()?))
    }

    /// libvirt reads a string only up to its first zero, so none may be inside. A cookie ends with one.
    fn text(&mut self) -> Option<&'a str> {
        let length = self.word()? as usize;
        let bytes = &self.0.split_off(..length.checked_next_multiple_of(4)?)?[..length];
        str::from_utf8(bytes.strip_suffix(&[0]).unwrap_or(bytes))
            .ok()
            .filter(|it| !it.contains('\0'))
    }

    fn migrate(&mut self) -> Option<Migrate<'a>> {
        use virt::sys::{
            VIR_TYPED_PARAM_BOOLEAN as BOOLEAN, VIR_TYPED_PARAM_DOUBLE as DOUBLE,
            VIR_TYPED_PARAM_INT as INT, VIR_TYPED_PARAM_LLONG as LLONG,
            VIR_TYPED_PARAM_STRING as STRING, VIR_TYPED_PARAM_UINT as UINT,
            VIR_TYPED_PARAM_ULLONG as ULLONG,
        };
        let mut texts = Vec::new();
        for _ in 0..self.word()? {
            match (self.text()?, self.word()?) {
                (_, INT | UINT | BOOLEAN) => _ = self.word()?,
                (_, LLONG | ULLONG | DOUBLE) => _ = self.0.split_off(..8)?,
                (key, STRING) => texts.push((key, self.text()?)),
                _ => return None,
            }
        }
        Some(Migrate { texts, cookie: self.text()?, flags: self.word()? })
    }
}
