//! A simulated UPS behind the protocol of Network UPS Tools. Its runtime follows the hosts that are on.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

/// The part of the full load that is not hosts.
const FIXED_LOAD: f64 = 0.25;
/// Peukert's exponent for lead cells.
const EXPONENT: f64 = 1.2;
/// The full load, in percent of the UPS's rating.
const FULL_LOAD: f64 = 70.0;

#[derive(Debug, Clone, Copy)]
pub(super) struct Battery {
    is_in_use: bool,
    /// At the full load.
    charge: Duration,
    /// The part of the full load.
    load: f64,
}

impl Battery {
    pub(super) fn runtime(&self) -> Duration {
        self.charge.div_f64(self.load.powf(EXPONENT))
    }

    /// It has fed this part of the hosts for so long.
    pub(super) fn discharge(&mut self, time: Duration, hosts_on: f64) {
        (self.is_in_use, self.load) = (true, FIXED_LOAD + (1.0 - FIXED_LOAD) * hosts_on);
        self.charge = self.charge.saturating_sub(time.mul_f64(self.load.powf(EXPONENT)));
    }

    fn value(&self, variable: &str) -> Option<String> {
        Some(match variable {
            "ups.status" => if self.is_in_use { "OB" } else { "OL" }.to_owned(),
            "ups.load" => format!("{:.0}", self.load * FULL_LOAD),
            "battery.runtime" => self.runtime().as_secs().to_string(),
            "device.serial" => "demo-1".to_owned(),
            _ => return None,
        })
    }
}

/// It answers until it is dropped.
pub(super) struct Ups {
    address: SocketAddr,
    battery: Arc<Mutex<Battery>>,
    _server: JoinSet<()>,
}

impl Ups {
    /// On mains, and on a free port of the loopback interface.
    pub(super) async fn start(charge: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let battery = Arc::new(Mutex::new(Battery { is_in_use: false, charge, load: 1.0 }));
        let (address, shared, mut server) =
            (listener.local_addr()?, Arc::clone(&battery), JoinSet::new());
        server.spawn(async move {
            let mut clients = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                clients.spawn(serve(stream, Arc::clone(&shared)));
            }
        });
        Ok(Self { address, battery, _server: server })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn battery(&self) -> MutexGuard<'_, Battery> {
        self.battery.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn serve(mut stream: TcpStream, battery: Arc<Mutex<Battery>>) -> io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await? {
        let variable = line.rsplit(' ').next().unwrap_or_default();
        let value = battery.lock().unwrap_or_else(PoisonError::into_inner).value(variable);
        let answer = match value {
            Some(value) => format!("VAR ups {variable} \"{value}\"\n"),
            None => "ERR VAR-NOT-SUPPORTED\n".to_owned(),
        };
        writer.write_all(answer.as_bytes()).await?;
    }
    Ok(())
}
