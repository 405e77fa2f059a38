//! The thread that changes the configuration in force. It may wait for the disk, so the event loop never does.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use lifeboat_protocol::{codes::Code, output::NoticeKind};
use tokio::sync::{mpsc::UnboundedSender, oneshot};
use tracing::{debug, error, warn};

use super::{
    News, Standing,
    disputes::Disputes,
    invitations::Invitations,
    ledger::{Ledger, explain, unix_ms},
    network, reload, settings,
    spread::{FANOUT, Spread},
};
use crate::{
    api::answer::Refusal,
    api::membership::{Invitation, Removal},
    config::{
        Config, Source,
        address::Address,
        failover::{ARBITER, Arbiter},
        join::Welcome,
        members::{Changes, Hash, Key, Member, Secret, Token, store},
        shared::{Body, Log, Values},
    },
    daemon::{
        commands::Caller,
        reply::{Outcome, Promise},
        start::directory,
    },
    drivers::{
        membership::{Endpoint, Reply, Request, Roster, names::Names},
        requests::Operator,
    },
    problem,
    problem::Problem,
};

const TICK: Duration = Duration::from_secs(1);
/// The tick while a DNS answer is expected.
const FAST_TICK: Duration = Duration::from_millis(50);
/// How often the changes are compared with those of a random host, which may have lost its state.
const COMPARE_EVERY: Duration = Duration::from_secs(120);
/// More unresolved names are only counted.
const NAMES_SHOWN: usize = 10;

/// What an operator asks for.
pub(super) enum Order {
    Invite { ttl_ms: u64, uses: u32 },
    Remove { key: Key, removal: Removal },
    Unconfirmed,
    ShowSettings,
    Approve,
    ChangeSettings { values: Values, dry_run: bool },
}

pub(super) enum Task {
    Reload,
    /// This host has converted to the ownership rules with permits.
    HasPermits,
    Order(Order, Caller, Promise),
    /// A host has connected or tried to. It may have been away.
    Seen(Key),
    Request {
        from: Key,
        address: IpAddr,
        request: Request,
        reply: oneshot::Sender<Reply>,
    },
    /// `digest` is that of this host's changes and log when the exchange began.
    Exchanged {
        with: Key,
        digest: [Hash; 2],
        log: Result<Log, String>,
        result: Result<Changes, String>,
    },
    Stop,
}

#[derive(Clone)]
pub(super) struct Tasks(pub(super) mpsc::Sender<Task>);

impl Tasks {
    pub(super) fn submit(&self, task: Task) {
        // The thread has ended only if the daemon has.
        let _ = self.0.send(task);
    }
}

pub(super) struct Registry {
    /// The file as it was when the daemon started.
    started: Source,
    ledger: Ledger,
    invitations: Invitations,
    names: Names,
    spread: Spread,
    disputes: Disputes,
    compared_at: Instant,
    endpoint: Arc<Endpoint>,
    tasks: Tasks,
    news: UnboundedSender<News>,
    /// What the event loop was told last.
    config: Arc<Config>,
    text: String,
    log: Hash,
    standing: Standing,
    has_permits: bool,
}

impl Registry {
    /// `config` is the one that the daemon starts with.
    pub(super) fn new(
        ledger: Ledger,
        config: Arc<Config>,
        endpoint: Arc<Endpoint>,
        tasks: Tasks,
        news: UnboundedSender<News>,
    ) -> Self {
        Self {
            text: ledger.source().text.clone(),
            log: ledger.log().digest(),
            started: ledger.source().clone(),
            invitations: Invitations::open(&config.state_dir, ledger.me()),
            names: Names::new(store::read_addresses(&config.state_dir, ledger.me())),
            spread: Spread::default(),
            disputes: Disputes::default(),
            compared_at: Instant::now(),
            standing: Standing::default(),
            has_permits: false,
            ledger,
            endpoint,
            tasks,
            news,
            config,
        }
    }

    /// Takes up the stored state. Returns what the first client must already see.
    pub(super) fn start(&mut self) -> Standing {
        self.changed(FANOUT);
        self.standing.clone()
    }

    /// Must run in the context of a tokio runtime.
    pub(super) fn run(mut self, tasks: &mpsc::Receiver<Task>) {
        loop {
            self.maintain(Instant::now());
            let tick = if self.names.is_waiting(Instant::now()) { FAST_TICK } else { TICK };
            let Ok(task) = tasks.recv_timeout(tick) else { continue };
            match task {
                Task::Stop => return,
                Task::Reload => self.reload(),
                Task::HasPermits => self.has_permits = true,
                // A client that has gone needs no answer.
                Task::Order(order, caller, promise) => _ = promise.send(self.obey(order, caller)),
                Task::Seen(key) if self.ledger.roster().member(key).is_some() => {
                    self.spread.hurry(key);
                }
                Task::Seen(key) => self.spread.want(key),
                // A client that has gone needs no answer.
                Task::Request { from, address, request, reply } => {
                    _ = reply.send(self.answer(from, address, request));
                }
                Task::Exchanged { with, digest, log, result } => {
                    self.exchanged(with, &digest, log, result)
                }
            }
        }
    }

    fn obey(&mut self, order: Order, caller: Caller) -> Outcome {
        Ok(match order {
            Order::Invite { ttl_ms, uses } => {
                self.invite(ttl_ms, uses, caller.operator).map_err(Refusal::NotNow)?.into()
            }
            Order::Remove { key, removal } => {
                self.remove(key, caller.operator).map_err(Refusal::NotNow)?;
                removal.into()
            }
            Order::Approve => {
                let missing = "give the key to sign with, with --operator-key";
                let operator = caller.operator.ok_or(Refusal::wrong(missing))?;
                self.commit_log(self.ledger.approve_all(&operator))?
            }
            Order::ShowSettings => settings::view(&self.ledger, self.ledger.log()).into(),
            Order::ChangeSettings { values, dry_run } => {
                self.change_settings(values, dry_run, caller)?
            }
            Order::Unconfirmed => {
                let pending = self.spread.pending();
                let members = pending.filter_map(|key| self.ledger.roster().member(key));
                Vec::from_iter(BTreeSet::from_iter(members.map(|it| it.name.clone()))).into()
            }
        })
    }

    fn maintain(&mut self, now: Instant) {
        if self.names.poll(now) {
            let (state_dir, resolved) = (&self.config.state_dir, self.names.resolved());
            if let Err(error) = store::write_addresses(state_dir, self.ledger.me(), resolved) {
                warn!("{error}; after a restart, DNS is needed to reach the other hosts");
            }
            self.publish();
        }
        self.report();
        self.invitations.drop_operators(unix_ms());
        if now - self.compared_at >= COMPARE_EVERY {
            self.compared_at = now;
            self.spread.hurry_some(self.others(), 1);
        }
        // Without changes there is nothing to spread: a static cluster makes no membership connections.
        let spreads = !(self.ledger.stored().changes.is_empty() && self.ledger.log().is_empty())
            && self.ledger.exclusion().is_none();
        if !spreads {
            self.spread.settle_all();
        }
        for key in self.spread.take_due(now) {
            self.start_exchange(key);
        }
    }

    fn start_exchange(&self, with: Key) {
        let roster = self.ledger.roster();
        let member = roster.member(with).or(roster.former(with).map(|(member, _)| member));
        let node = member.map(|member| member.node(self.names.resolved()));
        let (digest, changes) = (self.digest(), self.ledger.changes_for(with));
        let (endpoint, tasks) = (Arc::clone(&self.endpoint), self.tasks.clone());
        let own_log = self.log_for(with);
        tokio::spawn(async move {
            // The log goes first, because it has the approvals of the membership changes.
            let log = match &node {
                Some(node) if !own_log.is_empty() => {
                    network::exchange_log(&endpoint, node, own_log).await
                }
                _ => Ok(own_log),
            };
            let result = match node {
                Some(node) => network::exchange(&endpoint, &node, changes).await,
                None => Err("it is no longer listed".to_owned()),
            };
            tasks.submit(Task::Exchanged { with, digest, log, result });
        });
    }

    fn exchanged(
        &mut self,
        with: Key,
        digest: &[Hash; 2],
        log: Result<Log, String>,
        result: Result<Changes, String>,
    ) {
        let is_current = *digest == self.digest();
        let is_member = self.ledger.roster().member(with).is_some();
        let merged = result.and_then(|theirs| match is_member {
            true => {
                let ids = theirs.iter().map(|(id, _)| id.clone());
                let ids = log.and_then(|log| {
                    self.merge_log(with, &log)
                        .map(|()| BTreeSet::from_iter(ids.chain(log.changes())))
                });
                self.merge(with, theirs)?;
                let (theirs, own) = (ids?, self.ledger.ids());
                if is_current {
                    self.disputes.answered(with, own.is_subset(&theirs));
                }
                (own == theirs || !is_current)
                    .then_some(())
                    .ok_or("one side has not accepted all changes".to_owned())
            }
            false => Ok(()),
        });
        if let Err(why) = &merged {
            debug!(peer = %with, why, "membership changes were not exchanged");
        }
        // A former member is tried again only when it tries to connect.
        self.spread.finish(with, merged.is_err() || (is_current && !is_member), Instant::now());
        if is_current && (merged.is_ok() || !is_member) {
            self.spread.settle(with);
        }
    }

    fn answer(&mut self, from: Key, address: IpAddr, request: Request) -> Reply {
        let refused = match request {
            Request::Compare(digest) if digest == self.ledger.stored().changes.digest() => {
                if self.ledger.log().is_empty() {
                    self.spread.settle(from);
                }
                return Reply::Same;
            }
            Request::CompareLog(digest) if digest == self.ledger.log().digest() => {
                return Reply::Same;
            }
            Request::Compare(_) | Request::CompareLog(_) => return Reply::Different,
            Request::ExchangeLog(log) => {
                return self
                    .merge_log(from, &log)
                    .map_or_else(Reply::Refused, |()| Reply::Log(self.log_for(from)));
            }
            Request::Exchange(changes) => match self.merge(from, changes) {
                Ok(()) => return Reply::Changes(self.ledger.changes_for(from)),
                Err(_) if self.ledger.roster().former(from).is_some() => {
                    return Reply::Changes(self.ledger.changes_for(from));
                }
                Err(why) => problem!(
                    MessageRejected,
                    "refused the membership changes of peer {from} at {address}: {why}; if this \
                     repeats, run `lifeboat doctor` there"
                ),
            },
            Request::Join { knows_permits: false, .. } => problem!(
                RequestRefused,
                "refused to let the host at {address} join: its release lacks this cluster's ownership rules; \
                 install lifeboat 0.3.0 or later there, and join again"
            ),
            Request::Join { secret, member, .. } => {
                // The key is the one that the connection has proved.
                match self.admit(&secret, Member { peer: from, ..member }, address) {
                    Ok(welcome) => return Reply::Welcome(Box::new(welcome)),
                    Err(why) => why,
                }
            }
            Request::JoinAsArbiter { secret, address: at } => match self
                .admit_arbiter(&secret, from, at, address)
            {
                Ok(()) => return Reply::Roster(Roster::new(&self.config, &self.standing.former)),
                Err(why) => why,
            },
            Request::Lease(_) | Request::Promises(_) | Request::Inquiry { .. } => {
                return Reply::Refused("this host takes no part in failover".into());
            }
        };
        self.notice(NoticeKind::Rejected, refused.clone());
        Reply::Refused(refused.into())
    }

    fn merge(&mut self, from: Key, changes: Changes) -> Result<(), String> {
        let offered = changes.iter().map(|(id, _)| id.clone()).collect();
        if self.ledger.merge(from, changes)? {
            self.changed(FANOUT);
        }
        self.disputes.offered(from, &offered, &self.ledger);
        Ok(())
    }

    fn merge_log(&mut self, from: Key, theirs: &Log) -> Result<(), String> {
        let before = self.ledger.log().clone();
        if self.ledger.merge_log(from, theirs).map_err(not_stored)? {
            self.log_changed(&before, FANOUT);
        }
        self.disputes.offered(from, &theirs.changes(), &self.ledger);
        Ok(())
    }

    /// Only members see the settings. A former member needs the approval of its removal.
    fn log_for(&self, key: Key) -> Log {
        let (roster, mut entries) = (self.ledger.roster(), Vec::from(self.ledger.log().clone()));
        entries.retain(|it| {
            roster.member(key).is_some()
                || roster.former(key).is_some() && matches!(it.body, Body::Approve(_))
        });
        entries.into()
    }

    fn change_settings(&mut self, values: Values, dry_run: bool, caller: Caller) -> Outcome {
        if let Some(why) = self.ledger.exclusion() {
            return Err(Refusal::NotNow(why));
        }
        let author = if dry_run {
            "(dry run)".into()
        } else {
            format!("{} on {}", caller.user, self.config.name)
        };
        match settings::normalized(values, self.ledger.log())
            .and_then(|it| self.ledger.propose(author, &it, caller.operator.as_deref()))
        {
            Ok(log) if dry_run => Ok(settings::view(&self.ledger, &log).into()),
            Ok(log) => self.commit_log(log),
            Err(why) => Err(Refusal::Wrong(problem!(ConfigInvalid, "nothing was changed: {why}"))),
        }
    }

    fn commit_log(&mut self, log: Log) -> Outcome {
        let before = self.ledger.log().clone();
        if let Err(error) = self.ledger.commit_log(log) {
            return Err(Refusal::NotNow(not_stored(error)));
        }
        self.log_changed(&before, usize::MAX);
        Ok(settings::view(&self.ledger, self.ledger.log()).into())
    }

    fn log_changed(&mut self, before: &Log, fanout: usize) {
        self.changed(fanout);
        settings::events(before, self.ledger.log())
            .for_each(|(kind, text)| self.notice(kind, text));
    }

    fn invite(
        &mut self,
        ttl_ms: u64,
        uses: u32,
        operator: Option<Operator>,
    ) -> Result<Invitation, Problem> {
        self.ledger.exclusion().map_or(Ok(()), Err)?;
        let now_ms = unix_ms();
        let secret = self.invitations.issue(now_ms, ttl_ms, uses).map_err(not_stored)?;
        self.invitations.keep_operator(&secret, operator);
        let own = self.ledger.source().own();
        let mut addresses = own.addresses.clone();
        // Joins work without DNS, too. Many hosts resolve their own name to a loopback address.
        let known = self.config.own_node().addresses.iter().filter(|one| !one.ip().is_loopback());
        addresses.extend(known.copied().map(Address::Ip).filter(|ip| !own.addresses.contains(ip)));
        let ttl = humantime::format_duration(Duration::from_millis(ttl_ms));
        self.notice(NoticeKind::Member, format!("issued a join token for {ttl}; uses: {uses}"));
        Ok(Invitation {
            token: Token { inviter: own.peer, addresses, secret }.to_string(),
            inviter: own.name.clone(),
            expires_unix_seconds: (now_ms + ttl_ms) / 1000,
            uses,
        })
    }

    fn check_token(&self, secret: &Secret, key: Key, refused: &str) -> Result<(), Problem> {
        let void = self.ledger.exclusion().map(|_| "the inviter is no longer a member");
        self.invitations.refusal(unix_ms(), secret, key).or(void).map_or(Ok(()), |why| {
            Err(problem!(
                TokenRefused,
                "{refused}: {why}; run `lifeboat invite` on a member for a new token"
            ))
        })
    }

    /// The key that approves a token's join. Fails if this host needs one, and the token has none.
    fn operator_of(&self, secret: &Secret, refused: &str) -> Result<Option<Operator>, Problem> {
        let (operator, required) =
            (self.invitations.operator(secret), &self.ledger.local().access.trust.operator_keys);
        if required.is_empty()
            || operator.as_ref().is_some_and(|it| required.contains(&Key(it.peer_id())))
        {
            return Ok(operator);
        }
        Err(problem!(
            TokenRefused,
            "{refused}: the token has no operator's key, as after a restart of the inviter; run `lifeboat invite` again"
        ))
    }

    /// The arbiter is no member. It is a shared setting.
    fn admit_arbiter(
        &mut self,
        secret: &Secret,
        key: Key,
        address: SocketAddr,
        from: IpAddr,
    ) -> Result<(), Problem> {
        let refused = format!("refused the arbiter at {from}");
        self.check_token(secret, key, &refused)?;
        let failed = |why: &str| problem!(RequestRefused, "{refused}: {why}");
        if !self.has_permits {
            return Err(failed(
                "not all hosts are known to have release 0.3.0; see `lifeboat owners`",
            ));
        }
        let value = Arbiter { key, address }.to_string();
        let latest = self.ledger.log().latest();
        if latest.get(ARBITER).and_then(|it| it.first()?.value) == Some(&value) {
            return Ok(());
        }
        let (operator, author) =
            (self.operator_of(secret, &refused)?, format!("a join token of {}", self.config.name));
        let values = [(ARBITER.to_owned(), Some(value))].into();
        let log = self
            .ledger
            .propose(author, &values, operator.as_deref())
            .map_err(|why| failed(&why))?;
        let before = self.ledger.log().clone();
        let stored = self.invitations.spend(secret, key).and_then(|()| self.ledger.commit_log(log));
        stored.map_err(|error| failed(&not_stored(error).text))?;
        self.log_changed(&before, usize::MAX);
        Ok(())
    }

    fn admit(&mut self, secret: &Secret, member: Member, from: IpAddr) -> Result<Welcome, Problem> {
        let name: String = member.name.chars().take(64).collect();
        let refused = format!("refused to let {name} at {from} join");
        self.check_token(secret, member.peer, &refused)?;
        let failed = |why: String| problem!(RequestRefused, "{refused}: {why}");
        if self.ledger.is_new(&member).map_err(failed)? {
            let operator = self.operator_of(secret, &refused)?;
            // The token first: after a crash in between, the same key can repeat its join.
            let key = member.peer;
            (self
                .invitations
                .spend(secret, key)
                .and_then(|()| self.ledger.join(member, operator.as_deref())))
            .map_err(|error| failed(not_stored(error).text))?;
            self.changed(usize::MAX);
            // Its daemon does not run yet.
            self.spread.settle(key);
        }
        let ledger = &self.ledger;
        Ok(Welcome::new(
            ledger.local(),
            ledger.roster(),
            ledger.stored(),
            self.names.resolved(),
            ledger.log(),
        ))
    }

    fn remove(&mut self, key: Key, operator: Option<Operator>) -> Result<(), Problem> {
        self.ledger.exclusion().map_or(Ok(()), Err)?;
        if let Some(member) = self.ledger.roster().member(key).cloned() {
            self.ledger.remove(&member, operator.as_deref()).map_err(not_stored)?;
            self.changed(usize::MAX);
        }
        Ok(())
    }

    fn reload(&mut self) {
        let code = Code::ConfigInvalid.name();
        let file = self.config.file.display().to_string();
        let mut source = match Source::reload(&self.config.file, self.ledger.stored()) {
            Ok(source) => source,
            Err(why) => return error!(code, "SIGHUP: nothing was changed: {why}"),
        };
        let identity = reload::identity_changes(&self.started, &source).join(", ");
        if !identity.is_empty() {
            let text = format!(
                "nothing of {file} was applied; restart the daemon to apply changes of: {identity}"
            );
            return self.notice(NoticeKind::Failed, text);
        }
        let fixed = reload::keep_fixed(&self.started, &mut source).join(", ");
        if let Err(why) = self.ledger.set_source(source) {
            return error!(code, "SIGHUP: nothing was changed: {file}: {why}");
        }
        let before = Arc::clone(&self.config);
        self.changed(FANOUT);
        if Arc::ptr_eq(&before, &self.config) {
            // The services' sections are not part of `Config`, and may be all that has changed.
            self.send_config();
        }
        self.notice(NoticeKind::Member, format!("reloaded {file}"));
        if !fixed.is_empty() {
            let text = format!("restart the daemon to apply changes of: {fixed}");
            self.notice(NoticeKind::Failed, text);
        }
    }

    /// Acts on a change of the ledger, and passes it on to `fanout` hosts.
    fn changed(&mut self, fanout: usize) {
        let roster = self.ledger.roster();
        let addresses = roster.members().iter().flat_map(|member| &member.addresses);
        self.names.watch(&addresses.filter_map(Address::name).collect(), Instant::now());
        self.spread.hurry_some(self.others(), fanout);
        let before = Arc::clone(&self.config);
        // In this order, or a removed host would take the others for the removed ones.
        self.report();
        self.publish();
        if self.ledger.exclusion().is_some() {
            return;
        }
        let known: BTreeSet<Key> = before.nodes.iter().map(|node| Key(node.peer)).collect();
        let roster = self.ledger.roster();
        for node in before.nodes.iter().filter(|node| roster.member(Key(node.peer)).is_none()) {
            let former = roster.former(Key(node.peer));
            let why = former.map_or("its entry was deleted".to_owned(), |(_, why)| explain(why));
            self.notice(NoticeKind::Member, format!("{} is no longer a member: {why}", node.name));
            self.spread.hurry(Key(node.peer));
        }
        for Member { name, site, peer, .. } in roster.members() {
            if !known.contains(peer) {
                self.notice(NoticeKind::Member, format!("{name} joined site {site} as {peer}"));
            }
        }
    }

    fn publish(&mut self) {
        let config = self.ledger.source().effective(self.ledger.roster(), self.names.resolved());
        if config != *self.config
            || self.ledger.source().text != self.text
            || self.ledger.log().digest() != self.log
        {
            (self.config, self.text, self.log) =
                (Arc::new(config), self.ledger.source().text.clone(), self.ledger.log().digest());
            self.send_config();
        }
    }

    fn send_config(&self) {
        let Source { storage, access, .. } = self.ledger.source();
        self.send(News::Rules(
            Box::new(self.config.with_identity(storage.clone())),
            access.trust.clone(),
        ));
        match directory(&self.config) {
            Ok(directory) => self.send(News::Config(Arc::clone(&self.config), directory)),
            Err(why) => {
                let text = problem!(ConfigInvalid, "the member list cannot be applied: {why}");
                self.notice(NoticeKind::Alarm, text);
            }
        }
    }

    fn report(&mut self) {
        let failures = self.names.failures();
        let unresolved = failures.iter().take(NAMES_SHOWN).map(|(name, why)| {
            let meanwhile = match self.names.resolved().contains_key(name) {
                true => "its last known addresses are used",
                false => "no address of it is known",
            };
            problem!(NameUnresolved, "cannot resolve {name} ({why}); {meanwhile}; repair DNS")
        });
        let more = failures.len().checked_sub(NAMES_SHOWN).filter(|more| *more > 0);
        let more = more.map(|more| problem!(NameUnresolved, "{more} more names do not resolve"));
        let problems: Vec<Problem> = self
            .ledger
            .exclusion()
            .into_iter()
            .chain(unresolved)
            .chain(more)
            .chain(self.disputes.problems(&self.ledger))
            .collect();
        let former = self.ledger.roster().all_former().map(|(member, _)| member);
        if problems != self.standing.problems || former.clone().ne(&self.standing.former) {
            for new in problems.iter().filter(|new| !self.standing.problems.contains(new)) {
                self.notice(NoticeKind::Failed, new.clone());
            }
            let is_removed = self.ledger.exclusion().is_some();
            self.standing = Standing { problems, is_removed, former: former.cloned().collect() };
            self.send(News::Standing(self.standing.clone()));
        }
    }

    fn others(&self) -> Vec<Key> {
        let keys = self.ledger.roster().members().iter().map(|member| member.peer);
        keys.filter(|key| *key != self.ledger.me()).collect()
    }

    fn digest(&self) -> [Hash; 2] {
        [self.ledger.stored().changes.digest(), self.ledger.log().digest()]
    }

    fn notice(&self, kind: NoticeKind, text: impl Into<String>) {
        self.send(News::Notice(kind, text.into()));
    }

    fn send(&self, news: News) {
        // The loop has ended only if the daemon has.
        let _ = self.news.send(news);
    }
}

fn not_stored(error: std::io::Error) -> Problem {
    Problem::other(format_args!("{error}; check the disk of state_dir"))
}
