//! Entries for the systemd journal, with their fields.
//!
//! Source of the format: "Native Journal Protocol", <https://systemd.io/JOURNAL_NATIVE_PROTOCOL/>. An entry is
//! handed on before it is sent, since a journal that does not read would stop whoever speaks to it.

use std::fmt::{Debug, Write as _};
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_appender::non_blocking::NonBlocking;
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// Where the journal reads.
pub(super) const SOCKET: &str = "/run/systemd/journal/socket";

/// Sends each buffer that is written as one entry.
pub(super) struct Sender {
    from: UnixDatagram,
    to: PathBuf,
}

impl Sender {
    /// Fails if nobody reads at that socket.
    pub(super) fn to(socket: &Path) -> io::Result<Self> {
        UnixDatagram::unbound()?.connect(socket)?;
        // Not connected itself: a journal that is restarted has a new socket in the same place.
        Ok(Self { from: UnixDatagram::unbound()?, to: socket.to_owned() })
    }
}

impl Write for Sender {
    fn write(&mut self, entry: &[u8]) -> io::Result<usize> {
        self.from.send_to(entry, &self.to)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Turns events into entries.
pub(super) struct Entries(pub(super) NonBlocking);

impl<S: Subscriber> Layer<S> for Entries {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let mut entry = Entry::default();
        entry.put("PRIORITY", priority(*metadata.level()));
        entry.put("SYSLOG_IDENTIFIER", "lifeboat");
        entry.put("TARGET", metadata.target());
        event.record(&mut entry);
        // What the journal has no room for is lost.
        let _ = self.0.clone().write_all(&entry.0);
    }
}

/// Syslog's priorities: 3 is an error, 5 what is normal and worth a note, 7 for debugging.
fn priority(level: Level) -> &'static str {
    match level {
        Level::ERROR => "3",
        Level::WARN => "4",
        Level::INFO => "5",
        Level::DEBUG => "6",
        Level::TRACE => "7",
    }
}

#[derive(Default)]
struct Entry(Vec<u8>);

impl Entry {
    fn put(&mut self, name: &str, value: &str) {
        self.0.extend_from_slice(name.as_bytes());
        self.0.push(b'\n');
        self.0.extend_from_slice(&(value.len() as u64).to_le_bytes());
        self.0.extend_from_slice(value.as_bytes());
        self.0.push(b'\n');
    }
}

impl Visit for Entry {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            return self.put("MESSAGE", value);
        }
        let legal = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '_' };
        let name: String = field.name().chars().map(legal).collect();
        self.put(&format!("F_{}", name.to_ascii_uppercase()), value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let mut text = String::new();
        // Only a value that cannot be shown fails; then there is nothing to tell.
        let _ = write!(text, "{value:?}");
        self.record_str(field, &text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing_appender::non_blocking::NonBlockingBuilder;
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn an_entry_has_its_fields_and_may_span_lines() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("journal");
        let journal = UnixDatagram::bind(&socket).unwrap();
        let (out, _flushes) = NonBlockingBuilder::default().finish(Sender::to(&socket).unwrap());
        let subscriber = tracing_subscriber::registry().with(Entries(out));
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(node = "a1", life = 7, "one\ntwo");
        });
        let mut buffer = [0; 1000];
        let length = journal.recv(&mut buffer).unwrap();
        let entry = &buffer[..length];
        let has = |name: &str, value: &str| {
            let mut expected = Entry::default();
            expected.put(name, value);
            entry.windows(expected.0.len()).any(|part| part == expected.0)
        };
        assert!(has("PRIORITY", "4") && has("MESSAGE", "one\ntwo"), "{entry:?}");
        assert!(has("F_NODE", "a1") && has("F_LIFE", "7"), "{entry:?}");
    }
}
