//! Measures a link: one host sends random data to another for a few seconds, as an ordinary carrier move.
//!
//! The move has a share of its own, outside the link's tokens. So it never runs beside an evacuation. What
//! replication sends meanwhile is added to the result.
//!
//! Invariants:
//! - the share never exceeds the link's ceiling, and expires within a second unless this daemon renews it;
//! - each end closes its move by itself, whatever becomes of the other;
//! - a host sends one measurement and receives one at a time, so that two do not halve each other.

mod sink;
mod source;

use std::time::Duration;

use lifeboat_carrier::{Channel, MoveState, MoveStatus};
use lifeboat_protocol::{codes::Code, units::BytesPerSec};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc::UnboundedSender, oneshot};

pub(crate) use self::source::Route;
use crate::{
    config::Config,
    drivers::{carrier::CarrierLink, requests::RequestError},
};

/// The name that wraps a [`Request`].
pub(crate) const SERVICE: &str = "link";
/// The carrier's name for the share of a measurement. The name of a real link has a `>`.
pub(crate) const SHARE: &str = "measurement";
/// After this time either end gives up.
const LONGEST: Duration = Duration::from_secs(30);

/// What the source of a measurement asks of other hosts. All are idempotent.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// To the destination: accept this move and discard its data.
    Accept { id: String },
    /// To the destination. Response: [`Count`].
    Count { id: String },
    /// To every host: start from this result.
    Adopt(Measurement),
}

/// The result for one link.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) link: String,
    pub(crate) bytes_per_sec: u64,
    pub(crate) round_trip_us: u64,
}

/// What has arrived of a move, on the destination's clock. A late response therefore does not distort the rate.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Count {
    at_ns: u64,
    bytes: u64,
}

/// What a measurement needs of the daemon's loop.
pub(crate) enum Inquiry {
    /// Whether any VM is migrating or about to.
    IsEvacuating(oneshot::Sender<bool>),
    /// The rate at which rounds are sent over the link of this name.
    Replicated(String, oneshot::Sender<BytesPerSec>),
    /// Answered once the result is in use and stored.
    Adopt(Measurement, oneshot::Sender<Result<(), RequestError>>),
}

/// This host's end of measurements.
pub(crate) struct Measurer {
    carrier: CarrierLink,
    inquiries: UnboundedSender<Inquiry>,
    sending: Mutex<()>,
    receiving: Mutex<Option<sink::Sink>>,
}

impl Measurer {
    pub(crate) fn new(carrier: CarrierLink, inquiries: UnboundedSender<Inquiry>) -> Self {
        Self { carrier, inquiries, sending: Mutex::default(), receiving: Mutex::default() }
    }

    /// Serves a request of the host `from`.
    pub(crate) async fn serve(
        &self,
        config: &Config,
        from: &str,
        request: Request,
    ) -> Result<Value, RequestError> {
        match request {
            Request::Accept { id } => self.accept(config, from, id).await.map(|()| Value::Null),
            Request::Count { id } => {
                let (at_ns, found) = self.status_of(config, &id).await?;
                Ok(json!(Count { at_ns, bytes: found.wire_received_bytes }))
            }
            Request::Adopt(result) => {
                self.inquire(|answer| Inquiry::Adopt(result, answer)).await?.map(|()| Value::Null)
            }
        }
    }

    async fn accept(&self, config: &Config, from: &str, id: String) -> Result<(), RequestError> {
        self.refuse_during_evacuation().await?;
        let mut receiving = self.receiving.lock().await;
        match receiving.as_ref().filter(|sink| sink.is_open()) {
            Some(sink) if sink.id() == id => return Ok(()),
            Some(sink) if sink.source() != from => return Err(busy(&config.name)),
            // A source runs one at a time, so it has given up its earlier one.
            _ => {}
        }
        if let Some(earlier) = receiving.take() {
            earlier.close().await;
        }
        *receiving = Some(sink::Sink::open(config, self.carrier.clone(), from, id).await?);
        Ok(())
    }

    async fn refuse_during_evacuation(&self) -> Result<(), RequestError> {
        match self.inquire(Inquiry::IsEvacuating).await? {
            false => Ok(()),
            true => Err(RequestError::refused(
                Code::RequestRefused,
                "an evacuation is moving VMs; try again afterwards",
            )),
        }
    }

    async fn inquire<T>(
        &self,
        inquiry: impl FnOnce(oneshot::Sender<T>) -> Inquiry,
    ) -> Result<T, RequestError> {
        let (answer, answered) = oneshot::channel();
        // A failure drops `answer`.
        let _ = self.inquiries.send(inquiry(answer));
        answered.await.map_err(|_| RequestError::unknown("the daemon is stopping"))
    }

    /// The carrier's time, and its counters of a move that is still open.
    async fn status_of(
        &self,
        config: &Config,
        id: &str,
    ) -> Result<(u64, MoveStatus), RequestError> {
        let status = async { self.carrier.client()?.status().await };
        let status = status.await.map_err(|error| carrier_failed(config, error))?;
        let found = status.moves.into_iter().find(|one| one.move_id == id);
        let open = found.filter(|one| !matches!(one.state, MoveState::Closed { .. }));
        Ok((status.at_ns, open.ok_or_else(interrupted)?))
    }
}

/// The socket at one end. The carrier may open sockets only in the migrations' directory.
fn channel(config: &Config, file: &str) -> Channel {
    Channel { name: SHARE.to_owned(), path: config.moves_dir().join(file) }
}

fn busy(host: &str) -> RequestError {
    RequestError::refused(
        Code::RequestRefused,
        format!("{host} is busy with another measurement; try again shortly"),
    )
}

fn interrupted() -> RequestError {
    RequestError::refused(
        Code::LinkUnmeasured,
        "the transfer was interrupted; check both hosts and the link, then measure again",
    )
}

fn carrier_failed(config: &Config, error: impl std::fmt::Display) -> RequestError {
    let host = &config.name;
    RequestError::refused(
        Code::CarrierFailed,
        format!("the carrier of {host} failed ({error}); run `lifeboat status` there"),
    )
}
