//! The public paths of release 0.1.0, with the fields of its open structs and the variants of its enums.
//!
//! Listed from that release's rustdoc JSON. It stops compiling when an item disappears, or when a type
//! gains a field or variant that would break a struct literal or an exhaustive match. Do not edit it
//! to make a change compile.
#![allow(unused_imports)]

macro_rules! fields {
    ($type:path: $($field:tt)*) => {
        const _: () = { use $type as T; let _ = |T { $($field: _),* }| (); };
    };
}

macro_rules! variants {
    ($type:path: $($variant:ident $({ $($field:tt)* })?)*) => {
        const _: () = { use $type as T; let _ = |value| match value { $(T::$variant { $($($field: _),*)? } => ()),* }; };
    };
}

macro_rules! members {
    ($type:path: $($member:ident)*) => {
        const _: () = { $(let _ = <$type>::$member;)* };
    };
}

variants!(lifeboat_units::UnitError: Bare{text accepted} UnknownUnit{text unit accepted} NotANumber{text accepted}
    TooLarge{text most});
fields!(lifeboat_units::ByteSize: 0);
members!(lifeboat_units::ByteSize: exact);
members!(lifeboat_units::Rate: from_bits_per_sec from_bytes_per_sec bits_per_sec bytes_per_sec exact);
fields!(lifeboat_units::Span: 0);
members!(lifeboat_units::PerMille: new get);
const _: () = { use lifeboat_units::{SIZE_SUFFIXES, RATE_SUFFIXES, DURATION_SUFFIXES, SHARE_SUFFIXES, parse_duration,
    format_duration}; };

fields!(lifeboat_protocol::Config: heartbeat busy_heartbeat urgent_spacing suspect_after dead_after lease longest_lease
    drift_permille reservation resend retry departures_at_once mesh stewards waiting_heartbeat distant_heartbeat
    division_spacing);
members!(lifeboat_protocol::Config: planted lease_with_drift check);
members!(lifeboat_protocol::Directory: new nodes len is_empty node name sites site_name site_of links link link_between
    receivers is_receiver stewards);
fields!(lifeboat_protocol::EvacuationId: 0);
fields!(lifeboat_protocol::Incarnation: 0);
fields!(lifeboat_protocol::LinkId: 0);
members!(lifeboat_protocol::LinkId: of);
fields!(lifeboat_protocol::MoveId: vm source incarnation attempt);
fields!(lifeboat_protocol::NodeId: 0);
members!(lifeboat_protocol::NodeId: of);
fields!(lifeboat_protocol::SiteId: 0);
members!(lifeboat_protocol::SiteId: of);
fields!(lifeboat_protocol::VmId: 0);
variants!(lifeboat_protocol::Input: Wake Received{from bytes} Heard{from heartbeat} Inventoried{from inventory}
    Durable{0} Journal{0} Carrier{0} Command{0} Host{0} Vms{0} HypervisorDown{0} Link{0} Looked{vm copy outgoing}
    Departure{0 1} Arrival{0 1});
members!(lifeboat_protocol::Node: held_by late_view usable_tokens not_moved emptied_for declaration_refused streams new
    handle moves_as_written poll_output next_deadline plan evacuations_view outcomes_view estimate_of id directory
    sees_switchover_through has_guest_ahead hypervisor_down departures arrivals issued may_hold tokens_change_at
    evacuation_records evacuation_emptying written not_given_to newest_heartbeat knows_of goes_on first_waiting
    nodes_view links_view doubles_view vms_view);
variants!(lifeboat_protocol::Output: Broadcast{0} Send{to bytes} Persist{sequence changes} Grant{link rate until}
    Look{vm} ReadDefinition{id} OpenMove{id to link} BeginMove{id vm to max_downtime_ms} SetWeight{id weight}
    SetGuest{id guest} Escalate{id step} AbortMove{id} DestroySource{id} ResumeSource{id} Forget{id} Restore{vm}
    PrepareArrival{id vm definition} Resume{id} Discard{id} CloseMove{id} Notice{0});
fields!(lifeboat_protocol::Instant: 0);
members!(lifeboat_protocol::Instant: since);
fields!(lifeboat_protocol::allocation::Share: source to vm tokens soon);
const _: () = { use lifeboat_protocol::allocation::{allocate, under_way}; };
variants!(lifeboat_protocol::arrivals::Phase: Preparing Expected Complete{since} Resuming{asked_at} Settled
    Discarding{asked_at});
members!(lifeboat_protocol::arrivals::Arrival: waits_for_word);
members!(lifeboat_protocol::arrivals::Arrivals: all settled get reserved);
const _: () = { use lifeboat_protocol::arrivals::{memory_needed, with_overhead}; };
fields!(lifeboat_protocol::capacity::SenderReport: sent held_back tokens);
members!(lifeboat_protocol::capacity::Capacity: new value is_guess usable width gossip adopt start_round);
const _: () = { use lifeboat_protocol::capacity::{Outlook}; };
variants!(lifeboat_protocol::command::Command: Evacuate{id from_sites from_hosts to deadline_ms} Cancel{id abort}
    DeclareDead{node whole_site} Leave);
const _: () = { use lifeboat_protocol::config::{Config, LARGEST_MESH}; };
variants!(lifeboat_protocol::departures::Phase: Reading Reserving{asked_at since preparing} Reserved Beginning{since
    looked_at} Moving Switching Deciding{since looked_at there reason} Gone{told_at since} Kept{told_at since});
members!(lifeboat_protocol::departures::Departure: is_post_copy stage state last_pages_ms guest_is_paused is_escalated
    begun remaining);
members!(lifeboat_protocol::departures::Departures: all is_empty get);
fields!(lifeboat_protocol::directory::NodeEntry: name site);
fields!(lifeboat_protocol::directory::LinkEntry: name from to ceiling initial reserve_permille window);
fields!(lifeboat_protocol::directory::LinkSpec: from to ceiling initial reserve_permille window);
const _: () = { use lifeboat_protocol::directory::{DEFAULT_RESERVE_PERMILLE, DEFAULT_WINDOW, Directory}; };
variants!(lifeboat_protocol::evacuation::State: Active Cancelled Aborted);
fields!(lifeboat_protocol::evacuation::Record: id initiator from_sites from_hosts to age_ms deadline_ms state);
members!(lifeboat_protocol::evacuation::Record: covers same_terms);
fields!(lifeboat_protocol::evacuation::Known: record started_at changed_at);
members!(lifeboat_protocol::evacuation::Known: age late_by time_left);
members!(lifeboat_protocol::evacuation::Evacuations: merge get all emptying active covering empties mover time_left
    merged_into gossip news refusals);
fields!(lifeboat_protocol::groups::Grouped: id begun);
fields!(lifeboat_protocol::ids::GroupId: 0);
members!(lifeboat_protocol::ids::GroupId: of);
const _: () = { use lifeboat_protocol::ids::{NodeId, SiteId, LinkId, Incarnation, VmId, EvacuationId, MoveId}; };
fields!(lifeboat_protocol::input::HostSample: memory_total memory_free processors cpu_free_permille runtime_left_ms
    nic_sent nic_received nic_speed);
fields!(lifeboat_protocol::input::LinkSample: link sent arrived held_back round_trip);
variants!(lifeboat_protocol::input::DepartureEvent: Definition{0} OpenFailed{0} Begun{0} Progress{0} Sent{0} Saved{0}
    GuestPaused GuestResumed SourceGone ProcessExited JobEnded{0} CarrierClosed{0});
variants!(lifeboat_protocol::input::ArrivalEvent: Prepared{0} PreparationUnknown{0} Complete Resumed{0});
const _: () = { use lifeboat_protocol::input::{Input}; };
fields!(lifeboat_protocol::journal::Change: key value);
variants!(lifeboat_protocol::journal::Key: Evacuation{0} Departure{0} Arrival{0} Outcome{0 1} Remains{0} Stranded{0}
    Ended{0} Waits{0} Kept{0} Due{0 1} Manifest{0} Merged{0 1});
variants!(lifeboat_protocol::journal::Value: Evacuation{0 1} Departure{0} Arrival{0} Outcome{0} Remains Stranded{0}
    Ended Waits Kept{0} Due{0} Manifest{0} Merged);
fields!(lifeboat_protocol::journal::DepartureRecord: to link evacuation vm decided start_ms attempts claimed_by
    post_copy ahead);
fields!(lifeboat_protocol::journal::StrandedRecord: departure gone_there);
variants!(lifeboat_protocol::journal::Decided: Open Destroying Gone Kept);
fields!(lifeboat_protocol::journal::ArrivalRecord: evacuation vm committed definition settled);
fields!(lifeboat_protocol::journal::Stood: downtime_ms);
const _: () = { use lifeboat_protocol::journal::{change, read}; };
variants!(lifeboat_protocol::membership::Liveness: Alive Suspected Dead Left Unseen);
members!(lifeboat_protocol::membership::Peer: liveness);
fields!(lifeboat_protocol::membership::Change: node before now);
variants!(lifeboat_protocol::membership::Stale: FormerLife OldNumber);
members!(lifeboat_protocol::membership::Membership: new dead_after sent sent_at liveness changed is_up peer up_peer
    lingers up peers fresh_echo is_vouched vouched_until vouched_by echoes echo_for next_change);
variants!(lifeboat_protocol::message::Message: Heartbeat{0} Inventory{0} Direct{0} Addressed{0});
fields!(lifeboat_protocol::message::Addressed: heartbeat every_ms wanted_ms advice divisions leads);
fields!(lifeboat_protocol::message::Division: link targets);
fields!(lifeboat_protocol::message::Advice: link shares ahead first_waiting rooms left);
fields!(lifeboat_protocol::message::Room: node memory_free);
fields!(lifeboat_protocol::message::Heartbeat: incarnation number leaving echoes host arriving links queue tables
    accepted capacities evacuations);
fields!(lifeboat_protocol::message::Echo: node incarnation number held_us);
fields!(lifeboat_protocol::message::HostReport: memory_total memory_free processors cpu_free_permille runtime_left_ms
    nic_sent nic_received nic_speed hypervisor_up takes_arrivals hindrance);
variants!(lifeboat_protocol::message::Hindrance: Journal Carrier);
members!(lifeboat_protocol::message::Hindrance: what wrong);
variants!(lifeboat_protocol::message::HeldBack: Idle Tokens Link Source);
fields!(lifeboat_protocol::message::LinkReport: link sent arrived held_back tokens);
fields!(lifeboat_protocol::message::QueueReport: vms stuck bytes unknown head);
variants!(lifeboat_protocol::message::Stage: Switching Moving Reserved Queued);
fields!(lifeboat_protocol::message::HeadVm: vm evacuation link stage priority bytes whole dirty_rate floor most reach to
    towards rate setup_ms yields group);
members!(lifeboat_protocol::message::HeadVm: later takes_at setup);
fields!(lifeboat_protocol::message::CapacityGossip: link capacity epoch width tried_from is_open);
fields!(lifeboat_protocol::message::Inventory: incarnation version part parts vms outcomes);
fields!(lifeboat_protocol::message::InventoryVm: vm state remaining reasons);
variants!(lifeboat_protocol::message::VmState: Resting Queued Reserved Moving Switching Committing Failed Unknown
    Arriving);
variants!(lifeboat_protocol::message::Direct: Reserve{id evacuation vm definition} Reserved{id answer} Preparing{id}
    Renew{id} SourceGone{id paused_ms resumes heard} Withheld{id} SourceKept{id} Settled{id downtime_ms ago_ms}
    Discarded{id} Closed{id} Ask{id offline} DestinationHas{id copy} HandOn{0});
const _: () = { use lifeboat_protocol::node::{KnownInventory, Node}; };
fields!(lifeboat_protocol::node::foresight::Late: vm name from by_ms limit);
const _: () = { use lifeboat_protocol::node::foresight::{not_in_time}; };
fields!(lifeboat_protocol::order::Contender: source vm source_bytes source_nic destination_nic time_left);
const _: () = { use lifeboat_protocol::order::{common_order}; };
variants!(lifeboat_protocol::output::Guest: Runs MayPause Paused Ahead);
variants!(lifeboat_protocol::output::Escalation: Downtime{0} PostCopy StopAndCopy);
fields!(lifeboat_protocol::output::Notice: kind vm evacuation text);
variants!(lifeboat_protocol::output::NoticeKind: Rejected Member Evacuation Vm Failed Unknown Link Alarm);
const _: () = { use lifeboat_protocol::output::{Output}; };
const _: () = { use lifeboat_protocol::pause::{FIRST_PAUSE_MS}; };
fields!(lifeboat_protocol::plan::PlannedVm: vm from to start_ms finish_ms errs_ms downtime_ms longest_downtime_ms limit
    reasons);
members!(lifeboat_protocol::plan::PlannedVm: late_by_ms);
fields!(lifeboat_protocol::plan::Limit: at_ms is_power);
fields!(lifeboat_protocol::plan::Plan: vms silent untold not_told_yet hypervisor_down guessed total_ms bytes);
fields!(lifeboat_protocol::plan::Terms: from_sites from_hosts to deadline_ms);
variants!(lifeboat_protocol::planted::Bug: GrantFromReceipt LoweredGivenOn TakenOverAtOnce RestartedGrantsAtOnce
    TableGoesBack FormerLifeForgotten FormerLifeAnswered FormerAttemptBelieved GiversClock ContestedAdded
    DeadIssuerAwaited ArrivalsCountedTwice LostReplyIsFailure ResumesWithoutCommit CommitToldOnce ReservationForEver
    BeyondFreeMemory ArrivesWhileEvacuated CancelledRevived QueueEntryDropped JournalOrderMatters BeginningUnwritten
    DecisionUnwritten EndlessInventory HeadPassedOver LeftBehind LastPassDropped);
members!(lifeboat_protocol::planted::Bug: ALL name about);
members!(lifeboat_protocol::planted::Planted: is);
members!(lifeboat_protocol::settled::AllSettled: iter);
const _: () = { use lifeboat_protocol::settled::{Settled}; };
const _: () = { use lifeboat_protocol::sorted::{ByNode, Entry, Map, Set}; };
const _: () = { use lifeboat_protocol::time::{Instant, nanoseconds, milliseconds, stretched}; };
fields!(lifeboat_protocol::tokens::Table: link version slices entries);
fields!(lifeboat_protocol::tokens::Entry: sender incarnation answering tokens);
fields!(lifeboat_protocol::tokens::Acceptance: link issuer incarnation version handed);
fields!(lifeboat_protocol::tokens::HandOn: link issuer issuer_incarnation tokens incarnation answering remaining_us);
members!(lifeboat_protocol::tokens::holder::Holder: new take usable holds next_end usable_until by_issuer contested
    acceptances hand_on receive);
const _: () = { use lifeboat_protocol::tokens::holder::{OldTable}; };
fields!(lifeboat_protocol::tokens::issuer::Target: sender tokens);
members!(lifeboat_protocol::tokens::issuer::Issuer: new table tokens mask accepted update_claims issue out next_change);
members!(lifeboat_protocol::tokens::ledger::Ledger: lives grant confirm expire room granted out next_expiry);
fields!(lifeboat_protocol::tokens::room::Handed: giver receiver tokens);
members!(lifeboat_protocol::tokens::room::Room: most grant);
const _: () = { use lifeboat_protocol::tokens::slices::{SLICES, SLICE_TOKENS, issuer_of, tokens_in}; };
variants!(lifeboat_protocol::tuning::Name: Least FirstStep LargestStep ProbePause WideStep Brought Same Arrived
    ShortestRound RoundTripsOfARound UnsettledPart Followed Mostly Hardly Full Whole ChangingHands ManySenders NearlyAll
    RoundsToCut RememberedRounds LeastCut Sunken DoubtedAfter DoubtedTo KnownFull Queue Jitters YieldStep YieldKept
    YieldPause TrialPause TrialPauseMost Trial TrialRoundTrips Critical EndsWithinTrials Slow Several Pressing
    NearlyOver TriedFirst Ample Starter WorthStarting Switching Handover HandoverHalfRoundTrips SlowStartRoundTrips
    GainingSpeedRoundTrips WorthOfBest PauseRoundTrips PauseLocal ConvergesEasily LeastPart Converging LocalStart
    RampRoundTrips EscalateEvery PatientPasses Shorter OutrunPasses SlowedPasses SetupsInMean Head FirstRoundTrip
    BelievedFor ReservedAhead KeptFor Exhausted Imagined Enough FirstSetup FirstSetupRoundTrips Lightest PassedOverFor
    WorthHandingOn SlowFor WorthSaving StreamWindow RoundTripsInMean);
members!(lifeboat_protocol::tuning::Name: ALL path);
const _: () = { use lifeboat_protocol::tuning::{Tuning}; };
fields!(lifeboat_protocol::units::BytesPerSec: 0);
members!(lifeboat_protocol::units::BytesPerSec: from_bits permille share time_for bytes_in measured);
const _: () = { use lifeboat_protocol::units::{LINK_TOKENS, scaled}; };
fields!(lifeboat_protocol::view::EvacuationView: id initiator from to state merged_into barred_by age counted_from
    deadline time_left vms_left stuck unknown bytes_left arrived ended fallen gone silent not_heard distant
    hypervisor_down done remaining);
variants!(lifeboat_protocol::view::Fall: Unheard ShutOff Gone);
fields!(lifeboat_protocol::view::Fallen: outcome hosts fall);
fields!(lifeboat_protocol::view::Gone: vm name host way by is_unheard unheard);
variants!(lifeboat_protocol::view::Way: Elsewhere Ended WithHost);
fields!(lifeboat_protocol::view::NodeView: id name site liveness distant steward vms_told host queue round_trip);
fields!(lifeboat_protocol::view::LinkView: id name capacity is_guess usable arrived senders issuers contested
    round_trip);
fields!(lifeboat_protocol::view::VmView: host heard answers endless vm);
const _: () = { use lifeboat_protocol::view::{runs_twice, ended_on_its_way}; };
fields!(lifeboat_protocol::vm::Policy: priority group max_downtime_ms max_downtime_escalated_ms auto_converge post_copy
    stop_and_copy);
members!(lifeboat_protocol::vm::Policy: group);
variants!(lifeboat_protocol::vm::RunState: Running Paused ShutOff);
members!(lifeboat_protocol::vm::RunState: resumes);
fields!(lifeboat_protocol::vm::Vm: id name state memory processors disk dirty_rate working_set policy obstacles);
members!(lifeboat_protocol::vm::Vm: is_only_definition is_only_disks bytes);
variants!(lifeboat_protocol::vm::Copy: Absent Running Paused Incoming Switching MovedAway ShutOff Ahead);
members!(lifeboat_protocol::vm::Copy: is_live);
fields!(lifeboat_protocol::vm::Progress: remaining sent wire dirty_rate pass rewritten_counted);
fields!(lifeboat_protocol::vm::Outcome: vm name from to start_ms end_ms ran ended downtime_ms bytes_needed bytes_sent
    bytes_saved attempts dirty_rate);
const _: () = { use lifeboat_protocol::vm::{precopy_time}; };
variants!(lifeboat_protocol::wire::DecodeError: TooLong{0} Version{0} Malformed{0});
const _: () = { use lifeboat_protocol::wire::{VERSION, LIMIT, encode, decode}; };

fields!(lifeboat_carrier::CarrierConfig: control_socket key_file listen upstream patience settings);
fields!(lifeboat_carrier::Patience: hold paused unattended deserted idle orphan);
fields!(lifeboat_carrier::AcceptMove: move_id from_peer channels);
fields!(lifeboat_carrier::Channel: name path);
members!(lifeboat_carrier::Client: process open_move accept_move set_move close_move set_share set_upstream status
    subscribe);
variants!(lifeboat_carrier::ClientError: Refused{0} Disconnected Late Io{0});
variants!(lifeboat_carrier::CloseReason: Requested RequestedByPeer SilentWhilePaused SilentAtStart SilentUnattended
    NoShareWhilePaused SilentTooLong PeerGone PeerLostState Refused Idle Protocol);
variants!(lifeboat_carrier::Compress: Never Always Auto);
variants!(lifeboat_carrier::Event: MoveState{move_id state} Drained{move_id} MoveClosed{move_id reason} Stranger{peer_id
    address} Missed{events});
members!(lifeboat_carrier::Events: next);
variants!(lifeboat_carrier::GuestState: Runs MayPause Paused Ahead);
fields!(lifeboat_carrier::LimitedBy: tokens_ms link_ms source_ms);
fields!(lifeboat_carrier::LinkStatus: link rate_bytes_per_sec valid_until_ns wire_sent_bytes limited_by);
variants!(lifeboat_carrier::MoveState: Waiting Connecting Flowing Held Closed{reason});
fields!(lifeboat_carrier::MoveStatus: move_id peer_id link state drained guest local_in_bytes local_out_bytes
    wire_sent_bytes wire_received_bytes acked_bytes compress_in_bytes compress_out_bytes streams_up substreams rtt_us
    silent_ms);
members!(lifeboat_carrier::MoveStatus: saved_bytes);
fields!(lifeboat_carrier::OpenMove: move_id link peer_id addresses streams channels weight compress);
fields!(lifeboat_carrier::PeerStatus: from_peer wire_received_bytes);
fields!(lifeboat_carrier::SetMove: move_id weight streams guest);
fields!(lifeboat_carrier::SetShare: link rate_bytes_per_sec valid_until_ns);
fields!(lifeboat_carrier::Status: peer_id at_ns settings moves links received);
const _: () = { use lifeboat_carrier::{now_ns, run}; };

variants!(lifeboat_hypervisor::HypervisorError: Unreachable{kind reason} NoSuchVm{0} Refused{what reason} Timeout{what
    seconds});
members!(lifeboat_hypervisor::HypervisorError: leaves_unknown);
variants!(lifeboat_hypervisor::Copy: Absent Running Paused Incoming Switching MovedAway ShutOff Ahead);
fields!(lifeboat_hypervisor::HostCapacity: memory_total processors);
members!(lifeboat_hypervisor::HostCapacity: memory_free);
fields!(lifeboat_hypervisor::Policy: priority group max_downtime_ms max_downtime_escalated_ms auto_converge post_copy
    stop_and_copy);
variants!(lifeboat_hypervisor::RunState: Running Paused ShutOff);
fields!(lifeboat_hypervisor::Vm: id name state memory processors local_disk dirty_rate working_set policy obstacles);
fields!(lifeboat_hypervisor::VmId: 0);
fields!(lifeboat_hypervisor::Channel: name path);
fields!(lifeboat_hypervisor::MigrationOrder: vm channels max_downtime_ms share auto_converge post_copy copy_storage
    shut_off direct);
fields!(lifeboat_hypervisor::Direct: host rate);
fields!(lifeboat_hypervisor::Progress: remaining sent total dirty_rate pass rewritten_counted downtime_ms
    switchover_bandwidth);
variants!(lifeboat_hypervisor::HypervisorEvent: Connected Disconnected{0} Changed{0} GuestPaused{0} GuestResumed{0}
    SourceGone{0} ProcessExited{0} Arrived{0} JobEnded{0 1});
const _: () = { use lifeboat_hypervisor::{Hypervisor}; };
members!(lifeboat_hypervisor::embedded::EmbeddedHypervisor: connect);
const _: () = { use lifeboat_hypervisor::embedded::{DEADLINE}; };
#[cfg(feature = "libvirt")]
fields!(lifeboat_hypervisor::libvirt::LibvirtConfig: uri socket run_directory storage definitions);
#[cfg(feature = "libvirt")]
members!(lifeboat_hypervisor::libvirt::LibvirtConfig: at);
#[cfg(feature = "libvirt")]
variants!(lifeboat_hypervisor::libvirt::Storage: Shared Local);
#[cfg(feature = "libvirt")]
members!(lifeboat_hypervisor::libvirt::LibvirtHypervisor: connect);

variants!(lifeboat_sim_net::live::client::CallError: Unreachable{0} Broken{0} Refused{0});
members!(lifeboat_sim_net::live::client::Subscription: open);
const _: () = { use lifeboat_sim_net::live::client::{call}; };
variants!(lifeboat_sim_net::live::control::RefusalKind: Malformed NotFound Refused);
fields!(lifeboat_sim_net::live::control::Refusal: kind reason);
fields!(lifeboat_sim_net::live::hypervisor::Config: control memory processors vms);
const _: () = { use lifeboat_sim_net::live::hypervisor::{Uuid, run}; };
fields!(lifeboat_sim_net::live::hypervisor::protocol::Definition: uuid name memory vcpus seed zero_percent
    compressible_percent dirty_rate working_set policy);
variants!(lifeboat_sim_net::live::hypervisor::protocol::Request: Capacity List Look{vm} Create{definition paused}
    Define{definition} Definition{vm} Destroy{vm} Forget{vm} Pause{vm} Resume{vm} ExpectArrival{vm path}
    CancelArrival{vm} Migrate{vm path max_downtime_ms auto_converge} PostCopy{vm} Progress{vm} SetMaxDowntime{vm
    milliseconds} Abort{vm} SetDirtyRate{vm bytes_per_second} Inspect{vm digest verify} RefuseMigrations{next}
    Hang{milliseconds});
variants!(lifeboat_sim_net::live::hypervisor::protocol::State: Absent Expected Incoming Running Paused Switching
    MovedAway ShutOff);
fields!(lifeboat_sim_net::live::hypervisor::protocol::Look: state migrating);
fields!(lifeboat_sim_net::live::hypervisor::protocol::Description: definition state migrating last_downtime_ms);
fields!(lifeboat_sim_net::live::hypervisor::protocol::Capacity: memory_total memory_free processors);
fields!(lifeboat_sim_net::live::hypervisor::protocol::Progress: remaining sent total dirty_rate bandwidth pass
    throttle_percent downtime_ms);
fields!(lifeboat_sim_net::live::hypervisor::protocol::Inspection: boot_id ticks writes last_downtime_ms digest
    wrong_pages);
variants!(lifeboat_sim_net::live::hypervisor::protocol::Event: Changed{vm} GuestPaused{vm} GuestResumed{vm}
    SourceGone{vm} Arrived{vm} JobEnded{vm error});
fields!(lifeboat_sim_net::live::wan::Config: control links routes seed);
const _: () = { use lifeboat_sim_net::live::wan::{run}; };
fields!(lifeboat_sim_net::live::wan::protocol::Shape: capacity_bits rtt_ms window_bytes loss);
fields!(lifeboat_sim_net::live::wan::protocol::LinkConfig: from to shape);
fields!(lifeboat_sim_net::live::wan::protocol::RouteConfig: name from_site to_site listen target);
variants!(lifeboat_sim_net::live::wan::protocol::Request: Set{from to capacity_bits rtt_ms window_bytes loss} Cut{from
    to one_way} Heal{from to one_way} AddRoute{route} Stats);
fields!(lifeboat_sim_net::live::wan::protocol::Stats: monotonic_ns links routes);
fields!(lifeboat_sim_net::live::wan::protocol::LinkStats: link cut forwarded_bytes);
fields!(lifeboat_sim_net::live::wan::protocol::RouteStats: name listen connections_open connections_total
    to_target_bytes to_dialer_bytes);
variants!(lifeboat_sim_net::model::Size: Small Ci Large);
fields!(lifeboat_sim_net::model::Report: model states unique depth elapsed_ms properties);
members!(lifeboat_sim_net::model::Report: holds broken);
fields!(lifeboat_sim_net::model::Verdict: property always holds steps);
const _: () = { use lifeboat_sim_net::model::{NoSuchModel, names, run, tested, search}; };
const _: () = { use lifeboat_sim_net::model::catalogue::{Size, NoSuchModel, names, tested, run}; };
fields!(lifeboat_sim_net::model::handover::Bounds: pauses long_pauses crashes deaths breaks lost_jobs cuts cold_starts
    process_deaths reports_exits arrivals stale_looks);
variants!(lifeboat_sim_net::model::handover::Planted: Nothing ResumesWithoutCommit SilenceIsCommit SilenceIsKept
    LostReplyIsFailure OldCommitBelieved FormerCommitBelieved);
members!(lifeboat_sim_net::model::handover::Planted: ALL);
variants!(lifeboat_sim_net::model::handover::Action: Deliver{which what} Tell{host which what} Sync{host}
    SyncAndCrash{host} Crash{host} Start{host} Die{host} Advance Break LoseJob EndProcess DropIncoming Cut Pause{long}
    DeclareDead DeclareDestinationDead ColdStart EndCopy);
members!(lifeboat_sim_net::model::handover::Handover: new);
const _: () = { use lifeboat_sim_net::model::handover::{World}; };
const _: () = { use lifeboat_sim_net::model::report::{Report, Verdict}; };
fields!(lifeboat_sim_net::model::tokens::Bounds: senders issuers kept ticks losses sender_crashes issuer_crashes wants
    hand_ons most_handed clocks fast clock_steps urgent cuts together mutual_silence);
members!(lifeboat_sim_net::model::tokens::Bounds: new);
variants!(lifeboat_sim_net::model::tokens::Clocks: Drift Steady SteadyPair);
variants!(lifeboat_sim_net::model::tokens::Planted: Nothing LeaseFromReceipt LoweredBeforeConfirmed TakenOverAtOnce
    RestartedGrantsAtOnce FormerLifeAnswered HandedOnAndKept HandedOnFromReceipt);
members!(lifeboat_sim_net::model::tokens::Planted: ALL);
variants!(lifeboat_sim_net::model::tokens::Action: Tick Speak{player} Hear{to from back} Want{issuer division}
    HandOn{from to} TakeHandOn{which} Crash{player} Start{player} Cut{from to} Turn{player});
members!(lifeboat_sim_net::model::tokens::Tokens: new);
const _: () = { use lifeboat_sim_net::model::tokens::{State}; };
variants!(lifeboat_sim_net::r#virtual::Place: Running Paused ShutOff Incoming Arrived Switching MovedAway);
members!(lifeboat_sim_net::r#virtual::Place: rests);
variants!(lifeboat_sim_net::r#virtual::Ended: Done Limit Violated{0});
fields!(lifeboat_sim_net::r#virtual::Load: sent_bytes received_bytes spent_ns);
fields!(lifeboat_sim_net::r#virtual::Stats: events messages message_bytes broadcasts faults marks);
members!(lifeboat_sim_net::r#virtual::World: report under places describe new run run_until hash loads carried_bytes now
    stats);
fields!(lifeboat_sim_net::r#virtual::calibration::Cell: rtt_ms streams measured modelled capped);
members!(lifeboat_sim_net::r#virtual::calibration::Cell: error);
const _: () = { use lifeboat_sim_net::r#virtual::calibration::{table}; };
variants!(lifeboat_sim_net::r#virtual::checks::Check: Conservation Excess RunsTwice Lost Intact Reservation Evacuated
    Cancelled Replay Bounded Leaves Idle TokensAgain Starves Oversubscribed);
members!(lifeboat_sim_net::r#virtual::checks::Check: ALL name is_liveness);
fields!(lifeboat_sim_net::r#virtual::checks::Violation: check at_ms what);
members!(lifeboat_sim_net::r#virtual::experiments::Figure: svg);
fields!(lifeboat_sim_net::r#virtual::experiments::Goal: what measured met);
fields!(lifeboat_sim_net::r#virtual::experiments::Table: title heading rows);
members!(lifeboat_sim_net::r#virtual::experiments::Table: markdown csv);
fields!(lifeboat_sim_net::r#virtual::experiments::Options: seeds threads);
fields!(lifeboat_sim_net::r#virtual::experiments::Outcome: tables goals runs figures drawings);
members!(lifeboat_sim_net::r#virtual::experiments::Outcome: markdown svgs);
members!(lifeboat_sim_net::r#virtual::experiments::Experiment: run lacks named);
const _: () = { use lifeboat_sim_net::r#virtual::experiments::{ALL}; };
fields!(lifeboat_sim_net::r#virtual::generated::Shape: hosts vms memory capacity nic at_s);
members!(lifeboat_sim_net::r#virtual::generated::Shape: text scenario);
fields!(lifeboat_sim_net::r#virtual::report::VmReport: name from to start_s finish_s downtime_ms end);
fields!(lifeboat_sim_net::r#virtual::report::Out: seconds vms);
fields!(lifeboat_sim_net::r#virtual::report::Report: ended violation virtual_s vms arrived out_by total_s
    mean_individual_s mean_completion_s max_downtime_ms mean_downtime_ms bytes_needed bytes_sent bytes_wasted
    bound_total_s bound_individual_s bound_completion_s score link_use longest_idle_s gossip_bytes_per_s hash);
members!(lifeboat_sim_net::r#virtual::report::Report: out_by);
const _: () = { use lifeboat_sim_net::r#virtual::report::{alone}; };
variants!(lifeboat_sim_net::r#virtual::rivals::Feedback: Aggregate Individual);
variants!(lifeboat_sim_net::r#virtual::rivals::Policy: Lifeboat Rival{0});
fields!(lifeboat_sim_net::r#virtual::rivals::Rival: kind streams order);
members!(lifeboat_sim_net::r#virtual::rivals::Rival: plain);
variants!(lifeboat_sim_net::r#virtual::rivals::Kind: AtOnce PerHost AtATime{0} Kubevirt Central{0});
variants!(lifeboat_sim_net::r#virtual::rivals::Order: AsListed LargestFirst SmallestFirst Random);
const _: () = { use lifeboat_sim_net::r#virtual::rivals::{Rule, rule}; };
fields!(lifeboat_sim_net::r#virtual::scenario::Fault: at kind);
variants!(lifeboat_sim_net::r#virtual::scenario::FaultKind: Crash{host} Start{host} PowerOff{host} Freeze{host lasting}
    Slow{host by lasting} Cut{from to one_way} Heal KillCarrier{host} HypervisorDown{host lasting} HypervisorHangs{host
    lasting} HypervisorRefuses{host lasting} LoseReports{host lasting} DiskFull{host lasting} SlowDisk{host lasting}
    LoseJournal{host} UnreadableJournal{host lasting} LyingDisk{host writes} Replay{host count} Garble{host lasting}
    Oversized{host});
members!(lifeboat_sim_net::r#virtual::scenario::FaultKind: name names lasting);
fields!(lifeboat_sim_net::r#virtual::scenario::ScenarioError: path line what);
fields!(lifeboat_sim_net::r#virtual::scenario::Scenario: about seed limit policy calm mesh network hypervisor hosts
    links inventory vms evacuations faults);
fields!(lifeboat_sim_net::r#virtual::scenario::Network: loss_permille duplicate_permille jitter within_site relay);
fields!(lifeboat_sim_net::r#virtual::scenario::Hypervisor: prepare setup switchover reports_exits);
fields!(lifeboat_sim_net::r#virtual::scenario::Host: name site memory nic power power_known clock_ppm start lease);
fields!(lifeboat_sim_net::r#virtual::scenario::Link: from to capacity rtt window stream_ceiling loss_ppm saturates
    streams production ceiling initial reserve_permille changes);
fields!(lifeboat_sim_net::r#virtual::scenario::Change: at capacity rtt loss_ppm production);
fields!(lifeboat_sim_net::r#virtual::scenario::Vm: name host memory dirty_rate working_set priority group disk state
    auto_converge stop_and_copy);
variants!(lifeboat_sim_net::r#virtual::scenario::VmState: Running Paused ShutOff);
fields!(lifeboat_sim_net::r#virtual::scenario::Evacuation: from to at initiator deadline cancel abort);
const _: () = { use lifeboat_sim_net::r#virtual::scenario::{parse, read}; };
fields!(lifeboat_sim_net::r#virtual::sweep::Outcome: failure stats virtual_ns hash);
variants!(lifeboat_sim_net::r#virtual::sweep::Failure: Violation{0} Panic{0});
members!(lifeboat_sim_net::r#virtual::sweep::Failure: name exit_code);
const _: () = { use lifeboat_sim_net::r#virtual::sweep::{draw, draw_ten, shrink, run}; };

const _: () = { use lifeboat::{units}; };
variants!(lifeboat::api::Request: Status Vms Plan{0} Evacuate{0} Cancel{id abort} DeclareDead{host whole_site}
    Events{follow} Report{id});
fields!(lifeboat::api::Declared: not_given freed);
fields!(lifeboat::api::Terms: from to deadline_ms);
fields!(lifeboat::api::Started: id merged_into);
fields!(lifeboat::api::Cancelled: id state was_so was_done goes_on);
fields!(lifeboat::api::Status: node site hypervisor_down journal_failed carrier_up carrier_failed carrier_differs
    uncertain endless doubles hosts links evacuations);
fields!(lifeboat::api::DoubleInfo: name hosts);
fields!(lifeboat::api::HostInfo: name site state steward vms_told memory_total_bytes memory_free_bytes cpu_free_permille
    runtime_left_ms nic_sent_bytes_per_sec nic_received_bytes_per_sec hypervisor_up takes_arrivals lacks vms_left
    vms_stuck round_trip_us);
fields!(lifeboat::api::LinkInfo: name capacity_bytes_per_sec capacity_assumed usable_bytes_per_sec arrived_bytes_per_sec
    senders issuers contested_slices round_trip_us);
fields!(lifeboat::api::SenderInfo: host tokens sent_bytes_per_sec held_back);
fields!(lifeboat::api::IssuerInfo: host tokens);
fields!(lifeboat::api::EvacuationInfo: id initiator from to state merged_into barred_by age_ms counted_from_ms
    deadline_ms deadline_left_ms sources vms_left vms_stuck vms_unknown vms_not_heard vms_arrived ended fallen gone
    bytes_left silent distant hypervisor_down remaining_ms);
fields!(lifeboat::api::MovedInfo: id name from to);
fields!(lifeboat::api::FallenInfo: vm hosts now);
fields!(lifeboat::api::GoneInfo: id name host how by unheard);
fields!(lifeboat::api::VmInfo: id name host heard run_state state priority group memory_bytes remaining_bytes endless
    reasons);
fields!(lifeboat::api::PlanInfo: vms silent hypervisor_down untold not_told_yet guessed total_ms bytes);
fields!(lifeboat::api::GuessInfo: link bytes_per_sec);
fields!(lifeboat::api::PlannedVmInfo: name id priority group memory_bytes from to start_ms finish_ms errs_ms downtime_ms
    longest_downtime_ms late limit reasons);
fields!(lifeboat::api::EventInfo: unix_seconds milliseconds kind vm evacuation text);
fields!(lifeboat::api::Report: evacuation links arrived waiting uncertain doubles late goes_on moved_by measures);
fields!(lifeboat::api::LateInfo: id name host by_ms limit);
fields!(lifeboat::api::MovedBy: id vms);
fields!(lifeboat::api::Arrived: id name from to start_ms end_ms ran downtime_ms bytes_needed bytes_sent bytes_saved
    attempts dirty_bytes_per_sec);
fields!(lifeboat::api::Measures: total_ms mean_individual_ms mean_completion_ms max_downtime_ms mean_downtime_ms
    pauses_not_known bytes_needed bytes_sent vms_not_counted bytes_saved capacity_bytes_per_sec capacity_from
    link_use_permille bound_total_ms bound_individual_ms score);
const _: () = { use lifeboat::api::{LONGEST_DEADLINE}; };
const _: () = { use lifeboat::cli::{run}; };
fields!(lifeboat::cli::args::Cli: config command);
variants!(lifeboat::cli::args::Command: Init{0} Node{json} Status{0} Vms{0} Plan{0} Evacuate{0} Cancel{0} Events{0}
    Report{0} Web{0} Demo{0} Carrier{stop} EmbeddedHypervisor{file} WanEmulator{file} Man{directory});
fields!(lifeboat::cli::args::ClientArgs: socket json);
fields!(lifeboat::cli::args::StatusArgs: all client);
fields!(lifeboat::cli::args::InitArgs: name site address dir listen state_dir run_dir hypervisor libvirt_uri
    hypervisor_socket json);
variants!(lifeboat::cli::args::HypervisorName: Libvirt Embedded);
fields!(lifeboat::cli::args::WebArgs: listen client);
fields!(lifeboat::cli::args::VmsArgs: vm host state client);
fields!(lifeboat::cli::args::TermsArgs: from to deadline);
members!(lifeboat::cli::args::TermsArgs: terms);
fields!(lifeboat::cli::args::PlanArgs: terms client);
fields!(lifeboat::cli::args::EvacuateArgs: terms yes detach client);
fields!(lifeboat::cli::args::CancelArgs: id abort declare_dead whole_site yes client);
fields!(lifeboat::cli::args::EventsArgs: follow kind client);
fields!(lifeboat::cli::args::ReportArgs: id follow client);
const _: () = { use lifeboat::cli::args::{command}; };
fields!(lifeboat::config::Problem: line what);
variants!(lifeboat::config::InitError: Exists{0} BadName{name reason} Unsound{0} Key{0} Io{path cause});
fields!(lifeboat::config::InitOptions: site address listen state_dir run_dir hypervisor others links);
fields!(lifeboat::config::Initialised: config_file key_file peer node_entry);
fields!(lifeboat::config::Config: file name key_file state_dir run_dir listen control_group log hypervisor host timing
    nodes links);
members!(lifeboat::config::Config: load parse own_node node other_nodes sites verify_identity control_socket
    carrier_socket carrier_log moves_dir journal_file);
fields!(lifeboat::config::LogConfig: level target);
fields!(lifeboat::config::HypervisorConfig: kind copy_storage direct);
variants!(lifeboat::config::HypervisorKind: Libvirt{uri} Embedded{socket});
fields!(lifeboat::config::HostConfig: runtime nic interfaces memory_reserve);
fields!(lifeboat::config::Timing: heartbeat dead_after lease);
members!(lifeboat::config::Timing: LAN WAN SLOW);
fields!(lifeboat::config::NodeConfig: name site peer addresses);
fields!(lifeboat::config::LinkConfig: from to ceiling reserve initial);
variants!(lifeboat::config::ConfigError: Missing{0} Unreadable{path cause} Invalid{path problems});
const _: () = { use lifeboat::config::{init, template, DEFAULT_PATH, FILE_NAME, KEY_FILE_NAME, DEFAULT_PORT,
    IdentityMismatch}; };
variants!(lifeboat::control::ClientError: NotRunning{0} Denied{0} TooLong Refused{0} Wrong{0} Ended Garbled{0} Io{path
    cause});
members!(lifeboat::control::ControlClient: connect next);
variants!(lifeboat::control::ControlError: AlreadyRunning{0} NotASocket{0} NoSuchGroup{0} Io{path cause});
members!(lifeboat::control::ControlServer: bind);
fields!(lifeboat::control::Request: value responder);
members!(lifeboat::control::Responder: gone is_gone);
variants!(lifeboat::control::Reply: More{0} Done{0} Error{0} Wrong{0});
const _: () = { use lifeboat::control::{ClientGone, MAX_LINE_BYTES}; };
const _: () = { use lifeboat::daemon::{run}; };
const _: () = { use lifeboat::daemon::measure::{Way, measures}; };
fields!(lifeboat::demo::DemoOptions: hosts vms wan rtt seed kill json svg keep);
variants!(lifeboat::demo::Kill: Initiator None Host{name at});
members!(lifeboat::demo::Demo: new run);
const _: () = { use lifeboat::demo::{NobodyReads}; };
fields!(lifeboat::demo::cluster::Layout: program directory hosts vms memory capacity_bits rtt_ms);
members!(lifeboat::demo::cluster::Host: socket hypervisor_socket config log journal);
members!(lifeboat::demo::cluster::Cluster: start start_hypervisor kill_hypervisor start_node kill_node kill_carrier
    hang_carrier kill_host hosts host wan_socket patience wait_until_all_hear_all);
const _: () = { use lifeboat::demo::cluster::{free_port}; };
fields!(lifeboat::host_figures::Figures: memory_total memory_available cpu_percent cpus received sent link_speed);
members!(lifeboat::host_figures::HostFigures: new sample);
members!(lifeboat::identity::NodeIdentity: generate load store peer_id keypair to_protobuf);
variants!(lifeboat::identity::IdentityError: Missing{0} Directory{0} ReadableByOthers{path mode} Malformed{0} Exists{0}
    Io{doing path cause});
fields!(lifeboat::journal::JournalState: durable failed);
members!(lifeboat::journal::JournalWriter: start submit state);
variants!(lifeboat::journal::Change: Put{key value} Remove{key});
variants!(lifeboat::journal::JournalError: InUse{0} Damaged{path reason} Io{doing path reason});
members!(lifeboat::journal::Journal: open load commit put remove);
const _: () = { use lifeboat::journal::{Record}; };
members!(lifeboat::lifeline::Lifeline: new stdin variable);
const _: () = { use lifeboat::lifeline::{hang_on, passed_on}; };
variants!(lifeboat::logging::LogLevel: Error Warn Info Debug Trace);
variants!(lifeboat::logging::LogTarget: Terminal Json Journald);
variants!(lifeboat::logging::LoggingError: BadFilter{value reason} NoJournal{0} Twice{0});
const _: () = { use lifeboat::logging::{LOG_VARIABLE, Flushes, init}; };
fields!(lifeboat::transport::Peer: name peer_id addresses);
fields!(lifeboat::transport::Limits: message_bytes queue in_flight direct_timeout outgoing_age incoming_age silence
    dial_timeout redial_min redial_max);
variants!(lifeboat::transport::TransportEvent: Received{from bytes broadcast} PeerUp{0} PeerDown{0} StrangerRefused{peer
    address} Rejected{from reason});
fields!(lifeboat::transport::TransportCounters: outgoing_dropped direct_lost events_dropped rejected strangers_refused);
variants!(lifeboat::transport::TransportError: Listen{address reason} Setup{reason});
members!(lifeboat::transport::Transport: broadcast send counters);
const _: () = { use lifeboat::transport::{start}; };
