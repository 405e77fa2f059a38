//! Reads and writes the two streams of a connection.
//!
//! A stream that fails is not reported or reopened: one end then receives nothing, and closes the connection.

use std::{
    mem,
    task::{Context, Poll},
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
    swarm::{
        ConnectionHandler, ConnectionHandlerEvent, SubstreamProtocol, handler::ConnectionEvent,
    },
};

use super::{Frame, HEADER_BYTES, Limits};

const PROTOCOL: StreamProtocol = StreamProtocol::new("/lifeboat/stream/1");
/// No host accepts it. libp2p takes the last offer for accepted without waiting, so that must not be [`PROTOCOL`]:
/// the answer to a release without streams would be lost.
const LAST_OFFER: StreamProtocol = StreamProtocol::new("/lifeboat/none");

type Upgrade = ReadyUpgrade<StreamProtocol>;
type Offers = SelectUpgrade<Upgrade, Upgrade>;
type Task = BoxStream<'static, Report>;

#[derive(Debug)]
pub(crate) enum Report {
    /// Frames can be sent from now on.
    Opened,
    Frame(Frame),
}

pub(crate) struct Handler {
    max_bytes: usize,
    max_queued: usize,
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
    type InboundProtocol = Upgrade;
    type OutboundProtocol = Offers;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<Upgrade> {
        SubstreamProtocol::new(ReadyUpgrade::new(PROTOCOL), ())
    }

    fn on_behaviour_event(&mut self, frame: Frame) {
        // A gap would falsify the acknowledgements, so an overflow ends the stream.
        self.queue.take_if(|queue| queue.try_send(frame).is_err());
    }

    fn on_connection_event(&mut self, event: ConnectionEvent<'_, Upgrade, Offers>) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(opened) => {
                self.inbound = Some(self.read(opened.protocol));
            }
            ConnectionEvent::FullyNegotiatedOutbound(opened) => {
                if let Either::Left(stream) = opened.protocol {
                    self.outbound = Some(self.write(stream));
                }
            }
            _ => {}
        }
    }

    fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Offers, (), Report>> {
        if mem::take(&mut self.is_new) {
            let [first, last] = [PROTOCOL, LAST_OFFER].map(ReadyUpgrade::new);
            let protocol = SubstreamProtocol::new(SelectUpgrade::new(first, last), ());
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
