//! Decides whether a client of the control socket may give a command, and records who gave it.

use std::{collections::BTreeMap, fs, sync::Arc, time::Duration};

use lifeboat_protocol::{Node, membership::Liveness};
use serde_json::{Value, json};
use tokio::{
    net::unix::UCred,
    sync::{mpsc, watch},
    time::Instant,
};

use super::{
    dispatcher::{COMMAND, Oversight},
    events::EventLog,
};
use crate::{
    api::{
        answer::Refusal,
        command::{Access, Command},
        recovered::CommandEvent,
    },
    config::{access::Trust, members::Key},
    control::{OPERATOR_KEY, Request},
    drivers::{
        clock,
        requests::{Client, Operator},
    },
    identity::NodeIdentity,
    problem,
};

/// So many other hosts of each site record a command too, in case its own host is lost.
const WITNESSES_PER_SITE: usize = 2;
const REPORTED_WITHIN: Duration = Duration::from_secs(10);
const LONGEST_CHARS: usize = 500;

#[derive(Default)]
pub(super) struct Caller {
    pub(super) user: String,
    pub(super) operator: Option<Operator>,
}

pub(super) struct Commands {
    trust: watch::Sender<Trust>,
    reported: mpsc::Receiver<(String, Value)>,
}

impl Commands {
    pub(super) fn new(trust: Trust) -> (Self, Oversight) {
        let ((sender, trust), (commands, reported)) = (watch::channel(trust), mpsc::channel(64));
        (Self { trust: sender, reported }, Oversight { trust, commands })
    }

    pub(super) fn set_trust(&self, trust: Trust) {
        self.trust.send_replace(trust);
    }

    /// Converts a request, and takes the operator's key out of it. A change is recorded whether or not it is allowed.
    pub(super) fn admit(
        &self,
        request: &mut Request,
        may_change: bool,
        node: &Node,
        client: &Arc<Client>,
        events: &mut EventLog,
    ) -> Result<(Command, Caller), Refusal> {
        let secret = request.value.as_object_mut().and_then(|it| it.remove(OPERATOR_KEY));
        let (value, keys) = (&request.value, &self.trust.borrow().operator_keys);
        let command = Command::from_json(value.clone())?;
        let (is_check, needs_key) = match command.access() {
            Access::Query => return Ok((command, Caller::default())),
            Access::Hook if may_change => return Ok((command, Caller::default())),
            Access::Hook => (false, false),
            Access::Check { needs_key } => (true, needs_key && !keys.is_empty()),
            Access::Change { needs_key } => (false, needs_key && !keys.is_empty()),
        };
        let operator = secret.and_then(|it| {
            NodeIdentity::from_protobuf(
                &data_encoding::BASE64.decode(it.as_str()?.as_bytes()).ok()?,
            )
        });
        let key = operator.as_ref().map(|it| Key(it.peer_id()));
        let refusal = match key {
            _ if !may_change => Some(
                "you have read-only access; run this as root, or as a member of control_group"
                    .into(),
            ),
            None if needs_key => Some(
                "this command needs an operator's key; give its file with --operator-key".into(),
            ),
            Some(key) if needs_key && !keys.contains(&key) => {
                Some(format!("the key {key} is not in this host's [access] operator_keys"))
            }
            _ => None,
        };
        if is_check && refusal.is_none() {
            return Ok((command, Caller { operator: operator.map(Arc::new), ..Caller::default() }));
        }
        let event = CommandEvent {
            user: request.responder.client().map_or("an unknown user".into(), user_of),
            host: client.config().name.clone(),
            request: summary(value),
            operator_key: key.map(|it| it.to_string()),
            denied: refusal.is_some(),
        };
        if !event.denied {
            report(&event, node, client);
        }
        let caller = Caller { user: event.user.clone(), operator: operator.map(Arc::new) };
        events.add_command(event);
        let denied = |why| Err(Refusal::NotNow(problem!(PermissionDenied, "{why}")));
        refusal.map_or(Ok((command, caller)), denied)
    }

    /// The next command that was given on another host. Cancel safe.
    pub(super) async fn next_reported(&mut self) -> Option<CommandEvent> {
        let (host, event) = self.reported.recv().await?;
        Some(CommandEvent { host, ..serde_json::from_value(event).ok()? })
    }
}

fn report(event: &CommandEvent, node: &Node, client: &Arc<Client>) {
    let mut by_site = BTreeMap::<String, Vec<String>>::new();
    for host in node
        .nodes_view(clock::now())
        .into_iter()
        .filter(|it| it.id != node.id() && it.liveness == Liveness::Alive)
    {
        by_site.entry(host.site).or_default().push(host.name);
    }
    by_site.values_mut().for_each(|hosts| hosts.sort());
    for host in by_site.into_values().flat_map(|hosts| hosts.into_iter().take(WITNESSES_PER_SITE)) {
        let (client, request) = (Arc::clone(client), json!({ COMMAND: event }));
        // No command waits for this.
        tokio::spawn(async move {
            client.call::<()>(&host, request, Instant::now() + REPORTED_WITHIN).await
        });
    }
}

/// The command, and those of its arguments that are given.
fn summary(request: &Value) -> String {
    let is_given = |it: &Value| !it.is_null() && *it != false && *it != json!([]);
    let arguments = request.as_object().into_iter().flatten().filter(|(key, it)| {
        !["op", "launch", "default_to"].contains(&key.as_str()) && is_given(it)
    });
    let command = match request["op"].as_str().unwrap_or("?") {
        "restore_all" => "restore",
        "recover_point" => "recover",
        "protect_points" | "protect_terms" | "protect_following" => "protect",
        "remove_kept_disks" => "kept --remove",
        "test" => "recover --test",
        "end_tests" => "recover --test --clean",
        "measure_link" => "doctor --measure",
        "change-settings" => "config",
        "approve" => "config approve",
        "cancel_operation" => "cancel",
        "resume_operation" => "recover --resume",
        same => same,
    };
    let text = arguments.fold(command.to_owned(), |text, (key, it)| format!("{text} {key}={it}"));
    text.chars().take(LONGEST_CHARS).collect()
}

/// Names the user who logged in, also behind sudo. A directory service is not asked, since it may be down.
fn user_of(client: UCred) -> String {
    if client.pid().map(i32::unsigned_abs) == Some(std::process::id()) {
        return "the daemon".into();
    }
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let name = |uid: u32| {
        let line = users.lines().find(|line| line.split(':').nth(2) == Some(&uid.to_string()));
        line.and_then(|it| it.split(':').next()).map_or(format!("uid {uid}"), str::to_owned)
    };
    let login = client
        .pid()
        .and_then(|pid| fs::read_to_string(format!("/proc/{pid}/loginuid")).ok()?.parse().ok());
    match login.filter(|login| ![u32::MAX, client.uid()].contains(login)) {
        Some(login) => format!("{} as {}", name(login), name(client.uid())),
        None => name(client.uid()),
    }
}
