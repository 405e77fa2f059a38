//! The `lifeboat` program under test.

use std::{
    ffi::OsStr,
    fs::File,
    io::{Read, Write},
    path::PathBuf,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use rustix::{
    fs::{Mode, OFlags, open},
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};

/// The program that `LB` names, or else the one that was built with the same profile as this test.
///
/// # Panics
/// If it has not been built.
pub fn program() -> PathBuf {
    let test = std::env::current_exe().expect("a running program has a path");
    let profile = test.ancestors().nth(2).expect("tests are built two directories deep");
    let program = std::env::var_os("LB").map_or_else(|| profile.join("lifeboat"), PathBuf::from);
    assert!(
        program.exists(),
        "{} is missing: these tests run the real program, and cargo does not build it for them. \
         Use `tests/check cluster`, which does.",
        program.display()
    );
    program
}

/// How long a program may take that is run to its end.
const WITHIN: Duration = Duration::from_secs(60);

/// How a program ended.
#[derive(Debug)]
pub struct Ended {
    /// Its exit status, if it was not killed.
    pub code: Option<i32>,
    /// What it wrote, standard error after standard output.
    pub text: String,
}

/// Runs the program to its end.
///
/// # Errors
/// If it cannot be run, or does not end within a minute; it is ended then.
pub fn run_program(words: &[impl AsRef<OsStr>]) -> anyhow::Result<Ended> {
    let directory = tempfile::tempdir()?;
    let (out, err) = (directory.path().join("out"), directory.path().join("err"));
    let code =
        wait(words, [Stdio::null(), File::create(&out)?.into(), File::create(&err)?.into()])?;
    let mut text = String::new();
    for file in [out, err] {
        File::open(file)?.read_to_string(&mut text)?;
    }
    Ok(Ended { code, text })
}

/// The same at a terminal, for a person who types this.
///
/// # Errors
/// As [`run_program`], and if there is no terminal to be had.
pub fn run_at_terminal(words: &[impl AsRef<OsStr>], typed: &str) -> anyhow::Result<Ended> {
    let person = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY)?;
    grantpt(&person)?;
    unlockpt(&person)?;
    let name = ptsname(&person, Vec::new())?;
    let mut person = File::from(person);
    // Otherwise a test program that leads its session adopts the terminal, and gets SIGHUP when it closes.
    let terminal =
        File::from(open(name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty())?);
    person.write_all(typed.as_bytes())?;
    let mut screen = person.try_clone()?;
    let read = std::thread::spawn(move || {
        let mut text = Vec::new();
        // It ends with an error once nobody has the terminal open any more.
        let _ = screen.read_to_end(&mut text);
        String::from_utf8_lossy(&text).into_owned()
    });
    let other = || anyhow::Ok(Stdio::from(terminal.try_clone()?));
    let streams = [other()?, other()?, other()?];
    drop(terminal);
    let code = wait(words, streams)?;
    Ok(Ended { code, text: read.join().expect("reading does not panic") })
}

/// Runs the program and waits for its exit status.
fn wait(words: &[impl AsRef<OsStr>], streams: [Stdio; 3]) -> anyhow::Result<Option<i32>> {
    let [input, output, errors] = streams;
    let mut child = Command::new(program())
        .args(words)
        .env("NO_COLOR", "1")
        .stdin(input)
        .stdout(output)
        .stderr(errors)
        .spawn()
        .context("cannot run the program")?;
    let deadline = Instant::now() + WITHIN;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status.code());
        }
        if Instant::now() > deadline {
            child.kill()?;
            child.wait()?;
            bail!("the program did not end within {} s", WITHIN.as_secs());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}
