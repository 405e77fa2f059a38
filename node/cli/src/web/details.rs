//! What the page shows when a VM is opened: its recovery points, its data ages, and the consoles of its last test.

use std::{
    collections::VecDeque,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use axum::body::Bytes;
use data_encoding::BASE64;
use lifeboat_protocol::shell;
use serde_json::{Value, json};
use tokio::{sync::Mutex, time::sleep};

use super::{Answer, ages::Ages};
use crate::{
    api::{
        operations::{LastScreen, OperationRequest},
        points::{Point, PointRequest, Points},
        present::{Vm, VmState},
    },
    connect::Daemon,
    failure::Failure,
    render::replicas::instant,
    replicas::{overview::PATIENT, reworded},
};

const REUSED_FOR: Duration = Duration::from_secs(3);
const REUSED_ANSWERS: usize = 8;
/// Before each request, so that clients who open different VMs cannot keep the daemon busy.
const PAUSE: Duration = Duration::from_millis(100);
const PNG_SIGNATURE: &[u8] = b"\x89PNG\r\n\x1a\n";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    History,
    Screen,
}

/// The last answers, oldest first. The daemon gets one request at a time.
#[derive(Debug, Default)]
pub(super) struct Details(Mutex<VecDeque<(Instant, String, Part, Answer)>>);

impl Details {
    /// `is_unique`: whether no other VM has its name.
    pub(super) async fn get(
        &self,
        daemon: &Daemon,
        ages: &Mutex<Ages>,
        vm: &Vm,
        is_unique: bool,
        part: Part,
    ) -> Answer {
        let mut last = self.0.lock().await;
        last.retain(|(at, ..)| at.elapsed() < REUSED_FOR);
        if let Some((.., answer)) = last.iter().find(|it| it.1 == vm.id && it.2 == part) {
            return answer.clone();
        }
        sleep(PAUSE).await;
        let answer = match part {
            Part::History => Ok(history(daemon, ages, vm, is_unique).await),
            Part::Screen => {
                let request = OperationRequest::LastScreen { vm: vm.id.clone() };
                daemon.call(&request, PATIENT).await.map(|it: Option<_>| json!(it.map(checked)))
            }
        };
        let answer =
            answer.map(|it| Bytes::from(it.to_string())).map_err(|it| reworded(it).message());
        if last.len() == REUSED_ANSWERS {
            last.pop_front();
        }
        last.push_back((Instant::now(), vm.id.clone(), part, answer.clone()));
        answer
    }
}

/// `points` is null if they cannot be listed, and `error` then says why.
async fn history(daemon: &Daemon, ages: &Mutex<Ages>, vm: &Vm, is_unique: bool) -> Value {
    let request = PointRequest::Points { vms: vec![vm.id.clone()] };
    let listed = match daemon.call::<Points>(&request, PATIENT).await {
        // That is the answer for a VM without points. A host that is unreachable may still have some.
        Err(Failure::Wrong(_)) if vm.replica_host.is_none() => Ok(Points::default()),
        listed => listed.map_err(|it| reworded(it).message()),
    };
    let (name, now) = (argument(&vm.name, &vm.id, is_unique), SystemTime::now());
    let now_ms = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let entry = |point: &Point| {
        let time = instant(point.time_ms);
        let recover = match vm.state {
            VmState::Unreachable => format!("--from {}", shell::word(&vm.host)),
            _ => "--replace".to_owned(),
        };
        json!({
            "time": time,
            "age_s": now_ms.saturating_sub(point.time_ms) / 1000,
            "host": point.host,
            "bytes": point.bytes,
            "quiesced": point.quiesced,
            "commands": {
                "test": format!("lifeboat recover {name} --test --at {time}"),
                "recover": format!("lifeboat recover {name} {recover} --at {time}"),
                "export": format!("lifeboat export {name} --at {time}"),
            },
        })
    };
    json!({
        "points": listed.as_ref().ok().map(|it| Value::from_iter(it.points.iter().map(entry))),
        "unreachable": listed.as_ref().map_or(&[][..], |it| &it.unreachable[..]),
        "error": listed.as_ref().err(),
        "data_ages": ages.lock().await.json(Instant::now(), &vm.id),
    })
}

/// A VM as an argument. Its UUID stands for a name that could be read as anything else.
fn argument(name: &str, id: &str, is_unique: bool) -> String {
    let is_plain = is_unique && !name.starts_with('-') && !name.contains([',', '\\']);
    shell::word(if is_plain { name } else { id })
}

/// Another host may have sent it, so an image that is no PNG is dropped.
fn checked(mut last: LastScreen) -> LastScreen {
    let is_png = |text: &String| {
        BASE64.decode(text.as_bytes()).is_ok_and(|it| it.starts_with(PNG_SIGNATURE))
    };
    last.screen.png = last.screen.png.filter(is_png);
    last
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::points::Screen;

    #[test]
    fn only_a_png_is_passed_on() {
        let passes = |png: String| {
            let screen = Screen { png: Some(png), serial: String::new() };
            checked(LastScreen { operation: String::new(), age_ms: 0, screen }).screen.png.is_some()
        };
        assert!(passes(BASE64.encode(b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR")));
        assert!(!passes(BASE64.encode(b"<svg onload='alert(1)'/>")));
        assert!(!passes("iVBORw0KGgo=\"><script>".into()));
    }

    #[test]
    fn a_vm_is_named_so_that_a_shell_and_lifeboat_read_it_alike() {
        assert_eq!(argument("db copy", "7", true), "'db copy'");
        assert_eq!(argument("db", "7", false), "7");
        assert_eq!(argument("--yes", "7", true), "7");
    }
}
