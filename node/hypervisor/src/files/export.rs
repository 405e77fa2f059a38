//! Gives access to an image as its guest sees it, through `qemu-nbd`.

use std::{
    fs,
    io::{self, Read},
    os::unix::{fs::DirBuilderExt, net::UnixStream, process::CommandExt},
    path::Path,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};
use serde_json::{Value, json};

use super::{
    at,
    chain::Layer,
    image,
    nbd::{Context, Nbd},
};

const START_POLL: Duration = Duration::from_millis(10);
const REMOTE_OPENS_WITHIN: Duration = Duration::from_secs(15);
/// What was flushed is safe by then.
const REMOTE_CLOSES_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
pub(crate) enum Mode<'a> {
    /// Takes no lock, so that it never keeps a VM from starting. The caller must find out if the image changed.
    Read(Context<'a>),
    Write,
}

/// The image is closed when this is dropped, or when the thread that opened it ends.
pub(crate) struct Export {
    // Dropped before the server.
    pub(crate) nbd: Nbd,
    _server: Server,
}

struct Server {
    process: Child,
    is_remote: bool,
}

impl Export {
    /// The socket is made in `sockets`, which only root can enter.
    pub(crate) fn open(
        sockets: &Path,
        image: &Path,
        format: &str,
        mode: Mode<'_>,
    ) -> io::Result<Self> {
        Self::open_chain(sockets, &[Layer::new(image, format)], mode)
    }

    pub(crate) fn open_chain(sockets: &Path, chain: &[Layer], mode: Mode<'_>) -> io::Result<Self> {
        let layers = chain.iter().enumerate().map(|(depth, Layer { file, format, .. })| {
            let (key, driver) = ("backing.".repeat(depth), image::protocol(file));
            let file = file.to_string_lossy().replace(',', ",,");
            format!("{key}driver={format},{key}file.driver={driver},{key}file.filename={file}")
        });
        Self::with_options(sockets, Vec::from_iter(layers).join(","), None, mode)
            .map_err(at(&chain[0].file))
    }

    /// Opens an image for writing, at a `socket` that takes a second client. With `is_alone`, it reads as zeros where it
    /// would show its backing image, which need not exist.
    pub(crate) fn serve(socket: &Path, image: &Layer, is_alone: bool) -> io::Result<Self> {
        let file = json!({ "driver": image::protocol(&image.file), "filename": image.file });
        let mut options = json!({ "driver": image.format, "file": file });
        if is_alone && image.format == "qcow2" {
            options["backing"] = Value::Null;
        }
        let arguments = ["--shared=2".into(), format!("json:{options}")];
        Self::start(socket, &arguments, false, Mode::Write).map_err(at(&image.file))
    }

    /// For storage that may never answer. `options` describe the image, and `arguments` are for `qemu-nbd`.
    pub(crate) fn open_remote(
        sockets: &Path,
        options: &str,
        arguments: &[String],
        mode: Mode<'_>,
    ) -> io::Result<Self> {
        Self::with_options(sockets, options.into(), Some(arguments), mode)
    }

    fn with_options(
        sockets: &Path,
        mut options: String,
        remote: Option<&[String]>,
        mode: Mode<'_>,
    ) -> io::Result<Self> {
        static OPENED: AtomicU64 = AtomicU64::new(0);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(sockets).map_err(at(sockets))?;
        let socket =
            sockets.join(format!("{}-{}", std::process::id(), OPENED.fetch_add(1, Relaxed)));
        if let Mode::Read(_) = mode {
            options += ",force-share=on";
        }
        let arguments = [remote.unwrap_or_default(), &["--image-opts".into(), options]].concat();
        Self::start(&socket, &arguments, remote.is_some(), mode)
    }

    /// The last of the `arguments` names the image.
    fn start(
        socket: &Path,
        arguments: &[String],
        is_remote: bool,
        mode: Mode<'_>,
    ) -> io::Result<Self> {
        super::if_present(fs::remove_file(socket))?;
        let mut command = Command::new("qemu-nbd");
        let context = match mode {
            Mode::Read(context) => {
                command.arg("--read-only");
                context
            }
            Mode::Write => {
                command.args(["--cache=writeback", "--discard=unmap"]);
                Context::Zeros
            }
        };
        if let Context::Dirty(bitmap) = context {
            command.arg(format!("--bitmap={bitmap}"));
        }
        command.arg("--socket").arg(socket).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        // SAFETY: between fork and exec this makes one system call, and neither allocates nor locks.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?)) };
        let process = command.spawn().map_err(at(Path::new("qemu-nbd")))?;
        let mut server = Server { process, is_remote };
        let open = |stream| match is_remote {
            true => Nbd::open_within(stream, "", context, REMOTE_OPENS_WITHIN),
            false => Nbd::open(stream, "", context),
        };
        // It listens before it opens the image, so a failure may show in either step.
        match server.connect(socket).and_then(open) {
            Ok(nbd) => Ok(Self { nbd, _server: server }),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "its storage does not answer"))
            }
            Err(error) => Err(server.complaint().map_or(error, io::Error::other)),
        }
    }
}

impl Server {
    fn connect(&mut self, socket: &Path) -> io::Result<UnixStream> {
        loop {
            match UnixStream::connect(socket) {
                Err(_) if self.process.try_wait()?.is_none() => thread::sleep(START_POLL),
                connected => return connected,
            }
        }
    }

    fn complaint(&mut self) -> Option<String> {
        self.stop();
        let mut text = String::new();
        self.process.stderr.take()?.read_to_string(&mut text).ok()?;
        Some(text.trim().to_owned()).filter(|text| !text.is_empty())
    }

    /// It closes the image cleanly on `SIGTERM`.
    fn stop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            // It may exit by itself in between, and is reaped either way.
            let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
            let asked = Instant::now();
            while self.is_remote && matches!(self.process.try_wait(), Ok(None)) {
                if asked.elapsed() > REMOTE_CLOSES_WITHIN {
                    let _ = self.process.kill();
                    break;
                }
                thread::sleep(START_POLL);
            }
            let _ = self.process.wait();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use lifeboat_replica::suite::{SIZE, check_copy};

    use super::*;

    #[test]
    fn a_raw_file_and_a_delta_conform_and_the_delta_leaves_its_base_alone() {
        let top = tempfile::tempdir().unwrap();
        let [raw, base, delta] = ["a,b", "base", "delta"].map(|name| top.path().join(name));
        for file in [&raw, &base] {
            fs::File::create(file).and_then(|it| it.set_len(SIZE)).unwrap();
        }
        image::create_overlay(&delta, SIZE, &base, "raw", true).unwrap();
        for (file, format) in [(&raw, "raw"), (&delta, "qcow2")] {
            let open =
                || Export::open(&top.path().join("sockets"), file, format, Mode::Write).unwrap();
            let Export { nbd, _server: server } = open();
            let mut reopened = None;
            check_copy(nbd, |nbd| {
                drop((nbd, server));
                let Export { nbd, _server: server } = open();
                reopened = Some(server);
                nbd
            });
        }
        assert!(fs::read(&base).unwrap().iter().all(|byte| *byte == 0));
        image::commit(&delta).unwrap();
        assert!(fs::read(&base).unwrap() == fs::read(&raw).unwrap());
    }
}
