//! Sends and receives probe frames on a host interface.

use std::{
    fs, io, mem,
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};

/// IEEE 802 reserves this EtherType for local experiments.
const ETHER_TYPE: u16 = 0x88b5;
const VLAN_TYPE: u16 = 0x8100;
const HEADER_BYTES: usize = 14;
const SHORTEST_PAYLOAD: usize = 46;
const MAGIC: &[u8] = b"lifeboat";
/// Frames that one call reads.
const MOST_READ: usize = 1024;

pub(super) struct Port {
    socket: OwnedFd,
    mac: Vec<u8>,
    vlan: Option<u16>,
    pub(super) mtu: usize,
    /// Whether the bridge may keep its host from the guests' VLAN.
    pub(super) filters: bool,
}

impl Port {
    pub(super) fn open(device: &str, vlan: Option<u16>) -> io::Result<Self> {
        let read = |name: &str| match device.contains('/') {
            true => Err(io::ErrorKind::NotFound.into()),
            false => fs::read_to_string(Path::new("/sys/class/net").join(device).join(name)),
        };
        let number = |name: &str| read(name)?.trim().parse::<i32>().map_err(io::Error::other);
        let mac = read("address")?
            .trim()
            .split(':')
            .filter_map(|it| u8::from_str_radix(it, 16).ok())
            .collect();
        let socket = socket_with(
            AddressFamily::PACKET,
            SocketType::RAW,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            None,
        )?;
        let address = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: ETHER_TYPE.to_be(),
            sll_ifindex: number("ifindex")?,
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 0,
            sll_addr: [0; 8],
        };
        // SAFETY: the descriptor is open, and the pointer and the length are those of `address`.
        if unsafe {
            libc::bind(
                socket.as_raw_fd(),
                (&raw const address).cast(),
                mem::size_of_val(&address) as u32,
            )
        } < 0
        {
            return Err(io::Error::last_os_error());
        }
        let filters = vlan.is_some() && number("bridge/vlan_filtering").is_ok_and(|it| it == 1);
        Ok(Self { socket, mac, vlan, mtu: number("mtu")? as usize, filters })
    }

    /// Broadcasts the shortest frame and the longest.
    pub(super) fn send(&self, nonce: u64) -> io::Result<()> {
        let tag = self
            .vlan
            .map(|id| [VLAN_TYPE.to_be_bytes(), id.to_be_bytes()].concat())
            .unwrap_or_default();
        let mut frame = [
            &[0xff; 6][..],
            &self.mac,
            &tag,
            &ETHER_TYPE.to_be_bytes(),
            MAGIC,
            &nonce.to_be_bytes(),
        ]
        .concat();
        for payload in [SHORTEST_PAYLOAD, self.mtu] {
            frame.resize(HEADER_BYTES + tag.len() + payload, 0);
            send(&self.socket, &frame, SendFlags::empty())?;
        }
        Ok(())
    }

    /// The longest payload that has arrived since the last call. The kernel removes VLAN tags.
    pub(super) fn longest(&self, nonce: u64) -> io::Result<Option<usize>> {
        let (wanted, mut longest) = ([MAGIC, &nonce.to_be_bytes()].concat(), None);
        for _ in 0..MOST_READ {
            let mut frame = [0; HEADER_BYTES + SHORTEST_PAYLOAD];
            match recv(&self.socket, &mut frame, RecvFlags::TRUNC) {
                Ok((_, length)) if frame[HEADER_BYTES..].starts_with(&wanted) => {
                    longest = longest.max(Some(length - HEADER_BYTES))
                }
                Ok(_) => {}
                Err(rustix::io::Errno::AGAIN) => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(longest)
    }
}
