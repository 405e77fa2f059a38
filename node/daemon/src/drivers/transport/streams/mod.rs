//! Direct messages on one long-lived stream in each direction of a connection.
//!
//! A small message takes one packet, where request-response takes six. It also acknowledges the peer's messages and
//! serves as a keepalive.

mod frame;
mod handler;
mod window;

use std::{
    collections::{BTreeMap, VecDeque},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use libp2p::{
    Multiaddr, PeerId,
    core::{Endpoint, transport::PortUse},
    swarm::{ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, NotifyHandler, ToSwarm},
};

pub(super) use self::frame::Frame;
use self::{
    handler::{Handler, Report},
    window::Window,
};
use super::{Limits, versions::HEADER_BYTES};

#[derive(Debug)]
pub(super) enum Event {
    /// Something has arrived. The message is empty if it only shows that the connection works.
    Received { peer: PeerId, connection: ConnectionId, message: Vec<u8> },
    /// So many messages were dropped, or were unacknowledged when their connection closed.
    Lost(usize),
}

/// Its methods wake no task: the caller polls the swarm afterwards.
pub(super) struct Streams {
    limits: Limits,
    windows: BTreeMap<ConnectionId, (PeerId, Window)>,
    actions: VecDeque<ToSwarm<Event, Frame>>,
}

fn keepalive(limits: &Limits) -> Duration {
    limits.silence / 3
}

fn write(peer_id: PeerId, connection: ConnectionId, frame: Frame) -> ToSwarm<Event, Frame> {
    ToSwarm::NotifyHandler { peer_id, handler: NotifyHandler::One(connection), event: frame }
}

impl Streams {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, windows: BTreeMap::new(), actions: VecDeque::new() }
    }

    /// True from one round trip after connecting.
    pub(super) fn is_open(&self, connection: ConnectionId) -> bool {
        self.windows.get(&connection).is_some_and(|(_, window)| window.is_open())
    }

    /// The stream must be open, and the message not empty.
    pub(super) fn send(&mut self, now: Instant, connection: ConnectionId, message: Vec<u8>) {
        let sent = self
            .windows
            .get_mut(&connection)
            .and_then(|(peer, window)| Some(write(*peer, connection, window.send(now, message)?)));
        self.actions.push_back(sent.unwrap_or(ToSwarm::GenerateEvent(Event::Lost(1))));
    }

    pub(super) fn send_keepalives(&mut self, now: Instant) {
        for (connection, (peer, window)) in &mut self.windows {
            self.actions.extend(window.due(now).map(|frame| write(*peer, *connection, frame)));
        }
    }
}

impl NetworkBehaviour for Streams {
    type ConnectionHandler = Handler;
    type ToSwarm = Event;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        Ok(Handler::new(&self.limits))
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        Ok(Handler::new(&self.limits))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(new) => {
                self.windows.insert(new.connection_id, (new.peer_id, Window::new(&self.limits)));
            }
            FromSwarm::ConnectionClosed(closed) => {
                if let Some((_, window)) = self.windows.remove(&closed.connection_id) {
                    self.actions.push_back(ToSwarm::GenerateEvent(Event::Lost(window.in_flight())));
                }
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        connection: ConnectionId,
        report: Report,
    ) {
        let Some((_, window)) = self.windows.get_mut(&connection) else { return };
        let (now, mut message) = (Instant::now(), Vec::new());
        match report {
            Report::Opened => window.open(now),
            Report::Frame(frame) => {
                window.receive(&frame);
                message = frame.message;
            }
        }
        self.actions.extend(window.due(now).map(|frame| write(peer, connection, frame)));
        self.actions.push_back(ToSwarm::GenerateEvent(Event::Received {
            peer,
            connection,
            message,
        }));
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Event, Frame>> {
        self.actions.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}
