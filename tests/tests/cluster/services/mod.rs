//! The UPS, the hook and the metrics.

mod hook;
mod metrics;
mod nut;
mod power;

use std::{
    env, fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, ensure};
use lifeboat_tests::{World, tell, until};

/// Generous, for a loaded machine.
const WITHIN: Duration = Duration::from_secs(60);

/// The path of an installed program. `None` skips the test, and happens only in the quick suite.
fn installed(name: &str) -> Option<PathBuf> {
    let path = env::var("PATH").unwrap_or_default();
    // In Debian, /sbin/upsd is a script that follows the settings of the system's own server.
    let path = format!("/lib/nut:/usr/lib/nut:/usr/libexec/nut:{path}:/usr/sbin:/sbin");
    let found = env::split_paths(&path).map(|it| it.join(name)).find(|it| it.is_file());
    if found.is_none() {
        let why = format!("{name} is not installed; run tests/lab/install");
        assert!(env::var_os("LIFEBOAT_TEST_QUICK").is_some(), "{why}");
        tell(&format!("skipped: {why}"));
    }
    found
}

/// Adds sections to a host's configuration, and restarts its daemon.
async fn configure(world: &mut World, host: &str, sections: &str) -> anyhow::Result<()> {
    let file = world.cluster().host(host)?.config();
    fs::write(&file, format!("{}\n{sections}\n", fs::read_to_string(&file)?))?;
    restart(world, host).await
}

async fn restart(world: &mut World, host: &str) -> anyhow::Result<()> {
    world.cluster_mut().kill_node(host)?;
    world.cluster_mut().start_node(host)?;
    until("the daemon answers", WITHIN, async || Ok(world.status(host).await.ok().map(drop))).await
}

/// Waits until `lifeboat status` prints all of these words.
async fn status_says(world: &World, host: &str, words: &[&str]) -> anyhow::Result<()> {
    until(&format!("the status of {host} says {words:?}"), WITHIN, async || {
        let text = world.lifeboat(host, &["status"])?.text;
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        Ok(words.iter().all(|word| text.contains(word)).then_some(()))
    })
    .await
}

/// The status code and the body.
fn get(address: SocketAddr, path: &str) -> anyhow::Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WITHIN))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no answer")?;
    Ok((head.split(' ').nth(1).context("no status")?.parse()?, body.to_owned()))
}

/// The value of the first series that starts with `lifeboat_` and `series`.
fn value(page: &str, series: &str) -> Option<f64> {
    let line = page.lines().find(|line| line.starts_with(&format!("lifeboat_{series}")))?;
    line.rsplit(' ').next()?.parse().ok()
}

/// Scrapes until a series has a value that passes, and returns that page.
async fn scraped(
    address: SocketAddr,
    series: &str,
    passes: impl Fn(f64) -> bool,
) -> anyhow::Result<String> {
    let page = until(&format!("lifeboat_{series} is as expected"), WITHIN, async || {
        let (_, page) = get(address, "/metrics").unwrap_or_default();
        Ok(value(&page, series).is_some_and(&passes).then_some(page))
    })
    .await?;
    let manual = include_str!("../../../../docs/monitoring.md");
    for name in page.lines().filter_map(|it| it.strip_prefix("# TYPE lifeboat_")?.split(' ').next())
    {
        ensure!(manual.contains(&format!("`{name}`")), "docs/monitoring.md lacks {name}");
    }
    Ok(page)
}
