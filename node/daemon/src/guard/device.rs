//! Opens a watchdog device, and refuses one that would not reset the host exactly at its timeout.
//!
//! | Driver in Linux 6.12 | What differs from `Documentation/watchdog/watchdog-api.rst` |
//! |---|---|
//! | `hpwdt` | It begins with a *pretimeout*: the kernel panics 9 s before the timeout |
//! | `ipmi_watchdog` | It has no entry in `/sys/class/watchdog`, and reports none of its abilities. It starts at the first write |

use std::{
    fs::{self, File},
    io::{self, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{FileTypeExt, MetadataExt},
    },
    path::Path,
    time::Duration,
};

use libc::c_int;
use rustix::ioctl::opcode;

const WDIOF_SETTIMEOUT: u32 = 0x0080;
const WDIOF_MAGICCLOSE: u32 = 0x0100;
const WDIOF_PRETIMEOUT: u32 = 0x0200;
const WDIOF_ALARMONLY: u32 = 0x0400;
/// `struct watchdog_info`: the options, the firmware's version, and 32 bytes of name.
type Info = [u32; 10];
/// The numbers of `/dev/watchdog`. It belongs to the first driver that was loaded.
const FIRST: (u32, u32) = (10, 130);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Driver {
    /// It uses the kernel's watchdog core.
    Core,
    Ipmi,
}

/// The number of the request that sets it. The next one reads it.
#[derive(Clone, Copy)]
enum Setting {
    Timeout = 6,
    Pretimeout = 8,
}

trait Controls {
    fn options(&self) -> io::Result<u32>;
    fn set(&self, setting: Setting, seconds: c_int) -> io::Result<()>;
    fn get(&self, setting: Setting) -> io::Result<c_int>;
}

/// Also returns the real timeout. The watchdog runs from the first write at the latest.
pub(super) fn open(path: &Path, wanted: Duration) -> io::Result<(File, Duration)> {
    let about = fs::metadata(path)?;
    if !about.file_type().is_char_device() {
        return Err(io::Error::other("it is no device"));
    }
    let driver = identify("/sys".as_ref(), (libc::major(about.rdev()), libc::minor(about.rdev())))?;
    let mut device = File::options().write(true).open(path)?;
    match configure(&device, driver, wanted) {
        Ok(timeout) => Ok((device, timeout)),
        Err(error) => device.write_all(b"V").and(Err(error)),
    }
}

/// What to do about a device that cannot be used.
pub(super) fn advice(path: &Path) -> String {
    advice_from("/sys".as_ref(), path)
}

fn advice_from(sys: &Path, path: &Path) -> String {
    let entries = fs::read_dir(sys.join("class/watchdog")).into_iter().flatten().flatten();
    let mut others = Vec::from_iter(entries.map(|it| Path::new("/dev").join(it.file_name())));
    let is_first = |it: &Path| it.ends_with("watchdog") || it.ends_with("watchdog0");
    others.retain(|it| it != path && !(is_first(it) && is_first(path)));
    match others.iter().min() {
        Some(other) => format!(
            "make sure that nothing else uses it, or set failover.watchdog to \"{}\"",
            other.display()
        ),
        None => {
            "give the host a watchdog that nothing else uses, for example with `modprobe softdog`"
                .into()
        }
    }
}

/// Opening cannot be undone with `nowayout`, and nothing must be written to another kind of device.
fn identify(sys: &Path, (major, minor): (u32, u32)) -> io::Result<Driver> {
    let read = |name: &str| fs::read_to_string(sys.join(name)).map(|it| it.trim().to_owned()).ok();
    let ipmi = |name: &str| read(&format!("module/ipmi_watchdog/parameters/{name}"));
    // The core leaves out `watchdog0` if another driver has `/dev/watchdog`.
    let (driver, nowayout) = match (major, minor) {
        FIRST if sys.join("class/watchdog/watchdog0").exists() => {
            (Driver::Core, read("class/watchdog/watchdog0/nowayout"))
        }
        FIRST => (Driver::Ipmi, ipmi("nowayout")),
        _ => (Driver::Core, read(&format!("dev/char/{major}:{minor}/nowayout"))),
    };
    let resets =
        || matches!(ipmi("action").as_deref(), Some("reset" | "power_cycle" | "power_off"));
    match nowayout.as_deref() {
        None => Err(io::Error::other("/sys/class/watchdog does not list it")),
        Some("0" | "N") if driver == Driver::Core || resets() => Ok(driver),
        Some("0" | "N") => {
            Err(io::Error::other("the action of ipmi_watchdog does not stop the host"))
        }
        Some(_) => Err(io::Error::other("it has nowayout set, and could never be stopped")),
    }
}

fn configure(device: &impl Controls, driver: Driver, wanted: Duration) -> io::Result<Duration> {
    let needed = WDIOF_SETTIMEOUT | WDIOF_MAGICCLOSE;
    let options = match driver {
        Driver::Core => device.options()?,
        Driver::Ipmi => needed | WDIOF_PRETIMEOUT,
    };
    if options & needed != needed {
        return Err(io::Error::other("its driver lacks magic close, or a timeout that can be set"));
    }
    if options & WDIOF_ALARMONLY != 0 {
        return Err(io::Error::other("it only raises an alarm, and does not reset the host"));
    }
    // This comes first, since a short timeout would bring the panic within a second.
    if options & WDIOF_PRETIMEOUT != 0 {
        device.set(Setting::Pretimeout, 0)?;
        if device.get(Setting::Pretimeout)? != 0 {
            return Err(io::Error::other(
                "its pretimeout cannot be switched off, and would crash the host",
            ));
        }
    }
    device.set(Setting::Timeout, wanted.as_secs().clamp(1, 3600) as c_int)?;
    Ok(Duration::from_secs(device.get(Setting::Timeout)?.unsigned_abs().into()))
}

fn checked<T>(result: c_int, value: T) -> io::Result<T> {
    if result == 0 { Ok(value) } else { Err(io::Error::last_os_error()) }
}

impl Controls for File {
    fn options(&self) -> io::Result<u32> {
        let (request, mut info) = (opcode::read::<Info>(b'W', 0), Info::default());
        // SAFETY: WDIOC_GETSUPPORT writes one `watchdog_info`, whose size is that of `info`.
        let result = unsafe { libc::ioctl(self.as_raw_fd(), request as _, &mut info) };
        checked(result, info[0])
    }

    fn set(&self, setting: Setting, mut seconds: c_int) -> io::Result<()> {
        let request = opcode::read_write::<c_int>(b'W', setting as u8);
        // SAFETY: WDIOC_SETTIMEOUT and WDIOC_SETPRETIMEOUT read one int, and may write it.
        checked(unsafe { libc::ioctl(self.as_raw_fd(), request as _, &mut seconds) }, ())
    }

    fn get(&self, setting: Setting) -> io::Result<c_int> {
        let (request, mut seconds): (_, c_int) =
            (opcode::read::<c_int>(b'W', setting as u8 + 1), 0);
        // SAFETY: WDIOC_GETTIMEOUT and WDIOC_GETPRETIMEOUT write one int.
        let result = unsafe { libc::ioctl(self.as_raw_fd(), request as _, &mut seconds) };
        checked(result, seconds)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const TEN: Duration = Duration::from_secs(10);
    const USUAL: u32 = WDIOF_SETTIMEOUT | WDIOF_MAGICCLOSE;

    /// A driver as its source describes it.
    struct Model {
        options: u32,
        has_pretimeout: bool,
        keeps_pretimeout: bool,
        shortest: c_int,
        timeout: Cell<c_int>,
        pretimeout: Cell<c_int>,
        /// The least time that there has been between a keepalive and a panic or a reset.
        margin: Cell<c_int>,
    }

    fn model(options: u32, pretimeout: Option<c_int>) -> Model {
        Model {
            options,
            has_pretimeout: pretimeout.is_some(),
            keeps_pretimeout: false,
            shortest: 1,
            timeout: 30.into(),
            pretimeout: pretimeout.unwrap_or(0).into(),
            margin: c_int::MAX.into(),
        }
    }

    impl Controls for Model {
        fn options(&self) -> io::Result<u32> {
            Ok(self.options)
        }

        fn set(&self, setting: Setting, seconds: c_int) -> io::Result<()> {
            match setting {
                Setting::Timeout => self.timeout.set(seconds.max(self.shortest)),
                Setting::Pretimeout if !self.has_pretimeout => {
                    return Err(io::ErrorKind::Unsupported.into());
                }
                Setting::Pretimeout if self.keeps_pretimeout => {}
                Setting::Pretimeout => self.pretimeout.set(seconds),
            }
            self.margin.set(self.margin.get().min(self.timeout.get() - self.pretimeout.get()));
            Ok(())
        }

        fn get(&self, setting: Setting) -> io::Result<c_int> {
            Ok(match setting {
                Setting::Timeout => self.timeout.get(),
                Setting::Pretimeout => self.pretimeout.get(),
            })
        }
    }

    #[test]
    fn nothing_happens_to_the_host_before_the_timeout() {
        let hpwdt = (model(USUAL | WDIOF_PRETIMEOUT, Some(9)), Driver::Core);
        let ipmi = (model(0, Some(5)), Driver::Ipmi);
        for (device, driver) in [hpwdt, ipmi, (model(USUAL, None), Driver::Core)] {
            assert_eq!(configure(&device, driver, TEN).unwrap(), TEN);
            assert_eq!(device.margin.get(), 10);
        }
    }

    #[test]
    fn the_timeout_that_the_hardware_has_taken_counts() {
        let device = Model { shortest: 16, ..model(USUAL, None) };
        assert_eq!(configure(&device, Driver::Core, TEN).unwrap(), Duration::from_secs(16));
    }

    #[test]
    fn a_driver_that_would_not_reset_the_host_at_its_timeout_is_refused() {
        let stubborn = Model { keeps_pretimeout: true, ..model(USUAL | WDIOF_PRETIMEOUT, Some(9)) };
        for (device, says) in [
            (stubborn, "pretimeout"),
            (model(USUAL | WDIOF_ALARMONLY, None), "alarm"),
            (model(WDIOF_SETTIMEOUT, None), "magic close"),
        ] {
            let why = configure(&device, Driver::Core, TEN).unwrap_err().to_string();
            assert!(why.contains(says) && device.timeout.get() == 30, "{why}");
        }
    }

    fn sys(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        directory
    }

    const NOWAYOUT: &str = "module/ipmi_watchdog/parameters/nowayout";
    const ACTION: &str = "module/ipmi_watchdog/parameters/action";

    #[test]
    fn each_device_is_judged_by_its_own_driver() {
        let softdog =
            [("class/watchdog/watchdog1/nowayout", "0"), ("dev/char/245:1/nowayout", "0")];
        let found = |files: &[(&str, &str)], numbers| {
            identify(sys(&[files, &softdog].concat()).path(), numbers).map_err(|it| it.to_string())
        };
        let (ipmi, stuck) =
            ([(NOWAYOUT, "N"), (ACTION, "reset")], ("class/watchdog/watchdog0/nowayout", "1"));
        assert_eq!(found(&ipmi, FIRST), Ok(Driver::Ipmi));
        assert_eq!(found(&[stuck], (245, 1)), Ok(Driver::Core));
        for (files, numbers, says) in [
            (&[(NOWAYOUT, "Y"), (ACTION, "reset")][..], FIRST, "nowayout"),
            (&[(NOWAYOUT, "N"), (ACTION, "none")], FIRST, "action"),
            (&[ipmi[0], ipmi[1], stuck], FIRST, "nowayout"),
            (&[], FIRST, "does not list"),
            (&ipmi, (1, 3), "does not list"),
        ] {
            assert!(found(files, numbers).unwrap_err().contains(says), "{files:?}");
        }
    }

    #[test]
    fn the_advice_names_a_device_that_is_not_the_first() {
        let advice = |name, path: &str| advice_from(sys(&[(name, "0")]).path(), path.as_ref());
        assert!(
            advice("class/watchdog/watchdog1/nowayout", "/dev/watchdog")
                .contains("\"/dev/watchdog1\"")
        );
        assert!(
            advice("class/watchdog/watchdog0/nowayout", "/dev/watchdog")
                .contains("modprobe softdog")
        );
        assert!(
            advice("class/watchdog/watchdog1/nowayout", "/dev/watchdog1")
                .contains("modprobe softdog")
        );
    }
}
