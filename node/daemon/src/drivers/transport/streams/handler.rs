//! Reads and writes the two streams of a connection.
//!
//! A stream that fails is not reported or reopened: one end then receives nothing, and closes the connection.

use std::{
    mem,
    task::{Context, Poll},
    time::Duration,
};

use futures::{
    AsyncWriteExt, StreamExt,
    channel::mpsc,
    future::{Either, ready},
    stream::{self, BoxStream},
};
use libp2p::{
    Stream, StreamProtocol,
    core::upgrade::{ReadyUpgrade, SelectUpgrade},
    ping,
    swarm::{
        ConnectionHandler, ConnectionHandlerEvent, SubstreamProtocol, handler::ConnectionEvent,
    },
};

use super::{Frame, HEADER_BYTES, Limits, keepalive};
use crate::compat::pings;

const PROTOCOL: StreamProtocol = StreamProtocol::new("/lifeboat/stream/1");

type Protocols = SelectUpgrade<ReadyUpgrade<StreamProtocol>, ReadyUpgrade<StreamProtocol>>;
type Task = BoxStream<'static, Report>;

#[derive(Debug)]
pub(crate) enum Report {
    /// Frames can be sent from now on.
    Opened,
    Frame(Frame),
    /// A peer without these streams has answered a ping.
    Pong,
}

pub(crate) struct Handler {
    max_bytes: usize,
    max_queued: usize,
    keepalive: Duration,
    is_new: bool,
    queue: Option<mpsc::Sender<Frame>>,
    inbound: Option<Task>,
    outbound: Option<Task>,
}

impl Handler {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            max_bytes: limits.message_bytes + HEADER_BYTES,
            // Half of it is room for keepalives.
            max_queued: limits.in_flight * 2,
            keepalive: keepalive(limits),
            is_new: true,
            queue: None,
            inbound: None,
            outbound: None,
        }
    }

    fn read(&self, stream: Stream) -> Task {
        let max_bytes = self.max_bytes;
        let next = move |mut stream: Stream| async move {
            Some((Report::Frame(Frame::read(&mut stream, max_bytes).await.ok()?), stream))
        };
        stream::unfold(stream, next).boxed()
    }

    fn write(&mut self, mut stream: Stream) -> Task {
        let (queue, mut queued) = mpsc::channel::<Frame>(self.max_queued);
        self.queue = Some(queue);
        let writing = async move {
            loop {
                stream.write_all(&queued.next().await?.encode()).await.ok()?;
                stream.flush().await.ok()?;
            }
        };
        stream::iter([Report::Opened]).chain(without_reports::<Option<()>>(writing)).boxed()
    }
}

fn without_reports<T>(work: impl Future<Output = T> + Send + 'static) -> Task {
    stream::once(work).filter_map(|_| ready(None)).boxed()
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Frame;
    type ToBehaviour = Report;
    type InboundProtocol = Protocols;
    type OutboundProtocol = Protocols;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<Protocols> {
        let [preferred, fallback] = [PROTOCOL, ping::PROTOCOL_NAME].map(ReadyUpgrade::new);
        SubstreamProtocol::new(SelectUpgrade::new(preferred, fallback), ())
    }

    fn on_behaviour_event(&mut self, frame: Frame) {
        // A gap would falsify the acknowledgements, so an overflow ends the stream.
        self.queue.take_if(|queue| queue.try_send(frame).is_err());
    }

    fn on_connection_event(&mut self, event: ConnectionEvent<'_, Protocols, Protocols>) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(opened) => {
                self.inbound = Some(match opened.protocol {
                    Either::Left(stream) => self.read(stream),
                    Either::Right(stream) => without_reports(pings::answer(stream)),
                });
            }
            ConnectionEvent::FullyNegotiatedOutbound(opened) => {
                self.outbound = Some(match opened.protocol {
                    Either::Left(stream) => self.write(stream),
                    Either::Right(stream) => {
                        pings::send(stream, self.keepalive).map(|()| Report::Pong).boxed()
                    }
                });
            }
            _ => {}
        }
    }

    fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Protocols, (), Report>> {
        if mem::take(&mut self.is_new) {
            let protocol = self.listen_protocol();
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        for task in [&mut self.outbound, &mut self.inbound] {
            match task.as_mut().map(|task| task.poll_next_unpin(context)) {
                Some(Poll::Ready(Some(report))) => {
                    return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(report));
                }
                Some(Poll::Ready(None)) => *task = None,
                Some(Poll::Pending) | None => {}
            }
        }
        Poll::Pending
    }
}
