//! A client of `upsd`, the server of Network UPS Tools (RFC 9271). It only reads, which needs no login.

use std::{io, net::SocketAddr, time::Duration};

use thiserror::Error;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

use super::ups::Reading;
use crate::config::services::UpsAddress;

/// Limit for connecting, and for one reading.
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_LINE_BYTES: u64 = 1024;
const NUMBERS: [&str; 5] =
    ["battery.runtime", "battery.runtime.low", "battery.charge", "battery.charge.low", "ups.load"];

/// Why there is no reading.
#[derive(Debug, Error)]
pub(crate) enum NutError {
    #[error("upsd is unreachable: {0}")]
    Io(#[from] io::Error),
    #[error("upsd did not answer within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("{} ({})", explain(.0), .0.escape_debug())]
    Refused(String),
    #[error("the server's answer is not from upsd: {0:?}")]
    Garbled(String),
    #[error("its status {0:?} is neither on mains nor on battery")]
    Status(String),
}

fn explain(code: &str) -> &'static str {
    match code {
        "DATA-STALE" => "its data is stale",
        "DRIVER-NOT-CONNECTED" => "its driver is not running",
        "UNKNOWN-UPS" => "upsd has no UPS of that name",
        _ => "upsd refused the request",
    }
}

pub(crate) struct NutClient {
    ups: UpsAddress,
    connection: Option<BufReader<TcpStream>>,
    /// Tried before the name, because DNS may be down in an outage.
    last_address: Option<SocketAddr>,
    serial: Option<String>,
}

impl NutClient {
    pub(crate) fn new(ups: UpsAddress) -> Self {
        Self { ups, connection: None, last_address: None, serial: None }
    }

    /// Reads the UPS once. The connection is kept for the next call.
    pub(crate) async fn read(&mut self) -> Result<Reading, NutError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => BufReader::new(self.connect().await?),
        };
        let reading = timeout(TIMEOUT, read(&mut connection, &self.ups.name)).await;
        let reading = reading.unwrap_or(Err(NutError::Timeout));
        if matches!(reading, Ok(_) | Err(NutError::Refused(_) | NutError::Status(_))) {
            self.connection = Some(connection);
        }
        let (reading, serial) = reading?;
        self.serial = serial;
        Ok(reading)
    }

    /// What all hosts that read this UPS call it. `None` until its server has been reached. `host` is this host.
    pub(crate) fn identity(&self, host: &str) -> Option<String> {
        let (name, server) = (&self.ups.name, self.last_address?);
        // Some models report only zeros or blanks.
        let serial = self.serial.clone().filter(|it| it.contains(|c| ('1'..='9').contains(&c)));
        Some(serial.unwrap_or_else(|| match server.ip().is_loopback() {
            true => format!("{name}@{host}:{}", server.port()),
            false => format!("{name}@{server}"),
        }))
    }

    async fn connect(&mut self) -> Result<TcpStream, NutError> {
        if let Some(address) = self.last_address
            && let Ok(Ok(stream)) = timeout(TIMEOUT, TcpStream::connect(address)).await
        {
            return Ok(stream);
        }
        let by_name = TcpStream::connect((self.ups.host.as_str(), self.ups.port));
        let stream = timeout(TIMEOUT, by_name).await.map_err(|_| NutError::Timeout)??;
        self.last_address = stream.peer_addr().ok();
        Ok(stream)
    }
}

/// Reads these answers.
pub(crate) fn fuzz(bytes: &[u8]) {
    futures::FutureExt::now_or_never(read(
        &mut BufReader::new(tokio::io::join(bytes, Vec::new())),
        "ups",
    ));
}

/// Also gives the UPS's serial number.
async fn read(
    connection: &mut BufReader<impl AsyncRead + AsyncWrite + Unpin>,
    ups: &str,
) -> Result<(Reading, Option<String>), NutError> {
    let status = get(connection, ups, "ups.status").await?.unwrap_or_default();
    let mut numbers = [None; NUMBERS.len()];
    for (number, name) in numbers.iter_mut().zip(NUMBERS) {
        *number = get(connection, ups, name).await?.and_then(|it| it.trim().parse::<f64>().ok());
    }
    let time = |seconds: Option<f64>| {
        Duration::try_from_secs_f64(seconds.filter(|it| *it <= f64::from(u32::MAX))?).ok()
    };
    let part =
        |percent: Option<f64>| percent.filter(|it| (0.0..=100.0).contains(it)).map(|it| it / 100.0);
    let [runtime, low_runtime, charge, low_charge, load] = numbers;
    let (runtime, charge) = (time(runtime), part(charge));
    let reading = Reading {
        load_permille: load.filter(|it| (0.5..=200.0).contains(it)).map(|it| (it * 10.0) as u16),
        is_low: status.split(' ').any(|flag| ["LB", "FSD"].contains(&flag)),
        is_contradictory: is_contradictory(&status),
        on_battery: is_on_battery(&status).ok_or(NutError::Status(status))?,
        until_low: runtime.map(|it| until_low(it, time(low_runtime), charge.zip(part(low_charge)))),
        runtime,
        charge,
        low_charge: part(low_charge),
    };
    Ok((reading, get(connection, ups, "device.serial").await?))
}

/// `charges`: the present one, and the one that counts as low.
fn until_low(
    runtime: Duration,
    low_runtime: Option<Duration>,
    charges: Option<(f64, f64)>,
) -> Duration {
    let low = charges
        .filter(|(_, low)| *low > 0.0)
        .map(|(now, low)| runtime.mul_f64((low / now.abs()).min(1.0)));
    runtime.saturating_sub(low.max(low_runtime).unwrap_or_default())
}

/// One variable; `None` if this UPS does not have it.
async fn get(
    connection: &mut BufReader<impl AsyncRead + AsyncWrite + Unpin>,
    ups: &str,
    variable: &str,
) -> Result<Option<String>, NutError> {
    connection.write_all(format!("GET VAR {ups} {variable}\n").as_bytes()).await?;
    let mut line = Vec::new();
    if connection.take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await? == 0 {
        return Err(io::Error::other("it closed the connection").into());
    }
    parse(&String::from_utf8_lossy(&line), variable)
}

fn parse(line: &str, variable: &str) -> Result<Option<String>, NutError> {
    let garbled = || NutError::Garbled(line.chars().take(80).collect());
    let words: Vec<&str> =
        line.strip_suffix('\n').ok_or_else(garbled)?.trim_end().splitn(4, ' ').collect();
    match words[..] {
        ["ERR", "VAR-NOT-SUPPORTED", ..] => Ok(None),
        ["ERR", code, ..] => Err(NutError::Refused(code.to_owned())),
        ["VAR", _, name, value] if name == variable => Ok(Some(value.trim_matches('"').to_owned())),
        _ => Err(garbled()),
    }
}

fn is_on_battery(status: &str) -> Option<bool> {
    let has = |flag| status.split(' ').any(|one| one == flag);
    match () {
        // Forced shutdown: the UPS is about to cut its output.
        () if has("FSD") => Some(true),
        // A calibration drains the battery while mains is present.
        () if has("CAL") => Some(false),
        // As in `upsmon`, the later of two contradictory flags counts.
        () => status
            .rsplit(' ')
            .find(|it| ["OL", "OB"].contains(it))
            .map(|it| it == "OB")
            .or(has("BYPASS").then_some(false)),
    }
}

/// Some models report an outage as mains with a discharging battery. Until that is low, it may be a self-test.
fn is_contradictory(status: &str) -> bool {
    let has = |flag| status.split(' ').any(|it| it == flag);
    has("OL") && (has("OB") || has("DISCHRG") && has("LB") && !has("CAL"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_share_a_ups_with_the_same_serial_number_or_server() {
        let identity = |host: &str, server: &str, serial: &str| {
            let ups = UpsAddress { name: "rack".into(), host: host.into(), port: 3493 };
            let (last_address, serial) = (server.parse().ok(), Some(serial.to_owned()));
            NutClient { last_address, serial, ..NutClient::new(ups) }.identity(host).unwrap()
        };
        let (remote, local) = ("10.0.0.5:3493", "127.0.0.1:3493");
        assert_eq!(identity("a1", local, "3B17"), identity("a2", remote, "3B17"));
        assert_eq!(identity("a1", remote, "000"), identity("a2", remote, ""));
        assert_ne!(identity("a1", local, "000"), identity("a2", local, "000"));
    }

    #[test]
    fn mains_contradicts_a_battery_that_is_in_use_or_runs_out() {
        let all = ["OL OB", "OL DISCHRG LB", "OL DISCHRG", "OL CHRG LB", "OB DISCHRG LB"];
        assert_eq!(all.map(is_contradictory), [true, true, false, false, false]);
    }

    #[test]
    fn the_host_runs_until_the_first_low_battery_threshold() {
        let usable = |low_s: Option<u64>, charges| {
            until_low(Duration::from_secs(600), low_s.map(Duration::from_secs), charges).as_secs()
        };
        assert_eq!(
            [usable(None, None), usable(Some(120), None), usable(Some(700), None)],
            [600, 480, 0]
        );
        assert_eq!(
            [usable(Some(120), Some((0.5, 0.25))), usable(None, Some((0.0, 0.0)))],
            [300, 600]
        );
    }

    #[test]
    fn only_an_outage_counts_as_on_battery() {
        for (expect, statuses) in [
            (Some(true), &["OB", "ALARM OB DISCHRG LB", "FSD OL", "OL OB"][..]),
            (Some(false), &["OL", "OL CHRG LB", "OL DISCHRG", "OB CAL", "BYPASS", "OB OL"]),
            (None, &["", "WAIT", "OFF", "OBSCURE"]),
        ] {
            for status in statuses {
                assert_eq!(is_on_battery(status), expect, "{status}");
            }
        }
    }

    #[test]
    fn answers_are_values_or_errors() {
        let check = |line| parse(line, "ups.status").map_err(|error| error.to_string());
        assert_eq!(check("VAR u ups.status \"OB LB\"\n"), Ok(Some("OB LB".into())));
        assert_eq!(check("ERR VAR-NOT-SUPPORTED\n"), Ok(None));
        assert_eq!(check("ERR DATA-STALE\n"), Err("its data is stale (DATA-STALE)".into()));
        for line in ["VAR u ups.status \"OB", "VAR u ups.load \"1\"\n", "SSH-2.0\r\n", "\n"] {
            assert!(check(line).unwrap_err().contains("not from upsd"), "{line}");
        }
    }
}
