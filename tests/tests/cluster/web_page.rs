//! The page for a browser, and what it is made from.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, ensure};
use lifeboat_tests::{Sketch, World, program, run, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// `lifeboat web` on a host. Dropping it ends it.
struct Web {
    process: Child,
    /// Host and port.
    address: String,
}

impl Web {
    fn on(world: &World, host: &str) -> anyhow::Result<Self> {
        let mut process = Command::new(program())
            .args(["web", "--listen", "127.0.0.1:0", "--json", "--config"])
            .arg(world.cluster().host(host)?.config())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut line = String::new();
        BufReader::new(process.stdout.take().context("no output")?).read_line(&mut line)?;
        let told: Value = serde_json::from_str(&line)?;
        let address = told["address"].as_str().context("no address")?;
        let address = address.trim_start_matches("http://").trim_end_matches('/').to_owned();
        Ok(Self { process, address })
    }

    /// The status line and the body.
    fn get(&self, path: &str, host: &str) -> anyhow::Result<(String, String)> {
        let mut stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let (head, body) = answer.split_once("\r\n\r\n").context("no answer")?;
        Ok((head.lines().next().unwrap_or_default().to_owned(), body.to_owned()))
    }

    fn state(&self) -> anyhow::Result<(String, String)> {
        self.get("/state.json", &self.address)
    }
}

impl Drop for Web {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn it_shows_what_the_daemon_knows_and_outlives_it() {
    let sketch = Sketch { sources: 1, destinations: 1, vms: vec![16; 2], ..Sketch::default() };
    run(sketch, async |world| {
        let mut web = Web::on(world, "a1")?;
        let (status, page) = web.get("/", &web.address)?;
        ensure!(status.contains("200") && page.contains("<title>lifeboat</title>"), "{status}");
        let id = world.evacuate("a1").await?;
        world.all_arrive_intact(Duration::from_secs(60)).await?;
        until("the page has the report", Duration::from_secs(10), async || {
            let (status, body) = web.state()?;
            ensure!(status.contains("200"), "{status}: {body}");
            let state: Value = serde_json::from_str(&body)?;
            ensure!(state["status"]["node"] == "a1" && state["problems"].is_array(), "{state}");
            let report = &state["report"];
            let arrived = report["arrived"].as_array().map_or(0, Vec::len);
            Ok((report["evacuation"]["id"] == *id && arrived == 2).then_some(()))
        })
        .await?;
        for path in ["/state.json", "/state.json?view=present"] {
            until("it has the description of the present", Duration::from_secs(20), async || {
                let state: Value = serde_json::from_str(&web.get(path, &web.address)?.1)?;
                let (present, is_moved) =
                    (&state["present"], |vm: &Value| vm["host"] == "b1" && vm["home"] == "a1");
                let moved =
                    present["vms"].as_array().context("no VMs")?.iter().filter(|it| is_moved(it));
                Ok((present["situation"] == "away" && moved.count() == 2).then_some(()))
            })
            .await?;
        }
        for path in ["/state.json", "/vms/1/history.json", "/vms/1/screen.json"] {
            let (status, why) = web.get(path, "example.org")?;
            ensure!(status.contains("403") && why.contains("IP address"), "{status}: {why}");
        }

        world.cluster_mut().kill_node("a1")?;
        until("it says that the daemon is gone", Duration::from_secs(10), async || {
            let (status, why) = web.state()?;
            Ok((status.contains("503") && why.contains("daemon")).then_some(()))
        })
        .await?;
        world.cluster_mut().start_node("a1")?;
        until("it shows the next daemon", Duration::from_secs(20), async || {
            Ok(web.state()?.0.contains("200").then_some(()))
        })
        .await?;

        let pid = i32::try_from(web.process.id()).ok().and_then(Pid::from_raw);
        kill_process(pid.context("no process")?, Signal::TERM)?;
        let ended =
            until("it ends", Duration::from_secs(10), async || Ok(web.process.try_wait()?));
        ensure!(ended.await?.code() == Some(0));
        Ok(())
    });
}

#[test]
fn following_writes_the_html_report_and_both_json_streams_name_vms_alike() {
    let sketch = Sketch { sources: 1, destinations: 1, vms: vec![16], ..Sketch::default() };
    run(sketch, async |world| {
        let evacuated =
            world.lifeboat("a1", &["evacuate", "--from", "a", "--to", "b", "--yes", "--json"])?;
        let events = world.lifeboat("a1", &["events", "--json"])?;
        let id = world.status("a1").await?.evacuations[0].id.clone();
        let vm = world.report("a1", &id).await?.arrived.pop().context("nothing arrived")?;
        for (stream, key, value) in [
            (&evacuated, "vm_name", &vm.name),
            (&evacuated, "vm_id", &vm.id),
            (&events, "vm_name", &vm.name),
            (&events, "vm_id", &vm.id),
        ] {
            let lines = stream.text.lines().filter(|line| line.starts_with('{'));
            let lines: Vec<Value> = lines.map(serde_json::from_str).collect::<Result<_, _>>()?;
            let has_time = |line: &Value| line["time"].as_str().is_some_and(|it| it.ends_with('Z'));
            ensure!(lines.iter().all(has_time), "{stream:?}");
            ensure!(lines.iter().any(|line| line[key] == **value), "{key}: {stream:?}");
        }

        let file = world.host_directory("a1").join("report.html");
        let path = file.to_str().context("the path is not UTF-8")?;
        let followed = world.lifeboat("a1", &["report", "--follow", "--html", path])?;
        ensure!(followed.code == Some(0), "{followed:?}");
        ensure!(std::fs::read_to_string(&file)?.contains(r#""headline":"1 of 1 VM arrived""#));
        let refused = world.lifeboat("a1", &["report", "--html", &format!("{path}/x")])?;
        ensure!(refused.code == Some(1) && refused.text.contains("cannot write"), "{refused:?}");
        Ok(())
    });
}
