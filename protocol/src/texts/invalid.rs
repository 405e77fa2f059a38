//! Why a message, a request, the configuration or the journal is not accepted.

texts! {
    Rejection<'a>:

    Malformed { error: &'a str } => "{error}",
    InconsistentParts => "its inventory has inconsistent part numbers",
    ForeignMigration => "it refers to another host's migration",
    TwoVms => "its reservation names two different VMs",
    UnknownSender => "the sender is not another listed node",
    EarlierIncarnation =>
        "it is from an earlier incarnation of that node (if its clock is behind, set it and \
         restart its daemon)",
    HeaderMismatch => "a replicated record does not match its header",
}

texts! {
    Invalid<'a>:

    NoSource => "no source given: name at least one site or host",
    NoDestination => "no destination given: name at least one site",
    DeadlinePast => "the deadline is already past",
    NotListed => "this node is not listed in the cluster file",
    SiteChanged => "this node is now listed in another site: restart its daemon",
    RecordMismatch => "a journal record does not match its key",
    UnreadableRecord { error: &'a str } => "the journal has an unreadable record: {error}",
    DestinationIsSource { name: &'a str } =>
        "the destination {name} is also a source: name another site",
    SelectionTooLong { limit: usize } =>
        "the VM and group patterns are longer than {limit} bytes: use wildcards or groups",
    TooManyHosts { count: usize, limit: usize } =>
        "{count} hosts given, but the limit is {limit}: name their site instead, or evacuate them \
         in batches",
    SitesCollide { known: &'a str, site: &'a str } =>
        "the site names {known:?} and {site:?} collide: rename one",
    NodeListedTwice { name: &'a str } => "node {name:?} is listed twice",
    LinkToEmptySite { name: &'a str, site: &'a str } =>
        "link {name} names the site {site:?}, which has no node",
    LinkLeadsNowhere { name: &'a str } => "link {name} must lead from one site to others",
    ParallelLinks { from: &'a str, site: &'a str } => "two links lead from {from:?} to {site:?}",
}

phrases! {
    /// The rule that a [`Config`](crate::Config) breaks.
    Rule:

    Heartbeat => "heartbeat must be longer than zero and not shorter than busy_heartbeat",
    DeadAfter =>
        "dead_after must be at least three heartbeats, or one lost message marks a host as \
         failed",
    Mesh => "mesh must be at most 256 nodes",
    Stewards => "stewards must be 1 to 64: at least one must issue tokens",
    WaitingHeartbeatOrder =>
        "waiting_heartbeat must not be shorter than heartbeat, nor longer than \
         distant_heartbeat",
    WaitingHeartbeatLimit =>
        "waiting_heartbeat must be at most 3 s, or failed hosts keep their tokens too long",
    SuspectAfter => "suspect_after must not be longer than dead_after",
    ShortestLease => "lease must be at least two heartbeats, or grants run out between renewals",
    LongestLease =>
        "lease must not be longer than longest_lease, or tokens in use are granted again",
    Failover =>
        "dead_after and lease together must stay below 10 s, or a dead node's tokens lie idle \
         too long",
}
