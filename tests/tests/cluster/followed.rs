//! The command line as a person at a host uses it, who looks on, and lets go.

use std::{
    fs::{self, File},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::ensure;
use lifeboat_tests::{Ended, Sketch, World, program, run, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// What a program wrote that ended as it should.
fn ended(ended: &Ended, code: i32, words: &[&str]) -> anyhow::Result<()> {
    let all = words.iter().all(|word| ended.text.contains(word));
    ensure!(ended.code == Some(code) && all, "not {code} with {words:?}, but {ended:?}");
    Ok(())
}

fn json(world: &World, words: &[&str]) -> anyhow::Result<Value> {
    let answer = world.lifeboat("a1", &[words, &["--json"]].concat())?;
    ended(&answer, 0, &[])?;
    Ok(serde_json::from_str(&answer.text)?)
}

#[test]
fn to_the_end_and_after_letting_go() {
    let sketch = Sketch { sources: 1, destinations: 1, vms: vec![64; 2], ..Sketch::default() };
    run(sketch, async |world| {
        world.tokens_can_be_granted().await?;
        let plan = world.lifeboat("a1", &["plan", "--from", "a", "--to", "b"])?;
        ended(&plan, 0, &["vm-1", "vm-2"])?;
        let vms = json(world, &["vms"])?;
        ensure!(vms.as_array().is_some_and(|all| all.len() == 2), "{vms}");

        let words = ["evacuate", "--from", "a", "--to", "b", "--yes"];
        let told = ["vm-1", "vm-2", "lists every VM", "To reopen: `lifeboat cancel"];
        ended(&world.lifeboat("a1", &words)?, 0, &told)?;
        world.all_arrive_intact(Duration::from_secs(1)).await?;
        let report = json(world, &["report"])?;
        ensure!(report["arrived"].as_array().is_some_and(|all| all.len() == 2), "{report}");
        let id = report["evacuation"]["id"].as_str().unwrap_or_default();
        let cancelled = json(world, &["cancel", id])?;
        ensure!(cancelled.to_string().contains(id), "{cancelled}");
        world.cancelled_everywhere(id).await?;

        let back = ["evacuate", "--from", "b", "--to", "a", "--yes", "--config"];
        let log = world.host_directory("b1").join("followed");
        let mut follower = Command::new(program())
            .args(back)
            .arg(world.cluster().host("b1")?.config())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()?;
        world.flowing(1 << 20).await?;
        let pid = i32::try_from(follower.id()).ok().and_then(Pid::from_raw);
        kill_process(pid.expect("a process"), Signal::INT)?;
        let status =
            until("it lets go", Duration::from_secs(10), async || Ok(follower.try_wait()?));
        ensure!(status.await?.code() == Some(0));
        let said = fs::read_to_string(log)?;
        ensure!(said.contains("No longer following: the evacuation continues."), "{said}");
        // From the other host, too.
        ended(&world.lifeboat("a1", &["report", "--follow"])?, 0, &["lists every VM"])?;
        ensure!(world.settled_at("a").await?.len() == 2, "{:?}", world.find_vms().await?);
        world.all_intact().await
    });
}
