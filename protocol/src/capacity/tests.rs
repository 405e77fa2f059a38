//! How an estimate follows links, and what it is not misled by.

use super::*;
use crate::capacity::width::trial;

/// One that is told to carry so many bytes per second.
fn believed(rate: u64) -> Capacity {
    Capacity::new(Some(BytesPerSec(rate)), None, 50, Tuning::default())
}

fn outlook_of<F: Fn(BytesPerSec, u16) -> usize>(
    divided: u16,
    one_ends: bool,
    under_way: F,
) -> Outlook<F> {
    Outlook { divided, one_ends, streams_limit: true, needed: BytesPerSec(0), under_way }
}

/// A link of `line` bytes per second on which one sender uses all tokens.
fn settle(capacity: &mut Capacity, from: u64, rounds: u64, line: u64) -> u64 {
    for round in from..from + rounds {
        let allowed = capacity.usable().0;
        let arrived = allowed.min(line);
        let held_back = if allowed > line { HeldBack::Link } else { HeldBack::Tokens };
        let sender = SenderReport { sent: BytesPerSec(arrived), held_back, tokens: 1000 };
        capacity.learn(
            Instant(round * 700_000_000),
            Duration::from_millis(40),
            BytesPerSec(arrived),
            &[sender],
            &outlook_of(LINK_TOKENS, false, |_, _| 1),
        );
    }
    from + rounds
}

#[test]
fn follows_a_link_that_nobody_configured_and_its_steps() {
    let mut capacity = believed(12_500_000);
    let at = settle(&mut capacity, 0, 7, 50_000_000);
    assert!((45_000_000..=55_000_000).contains(&capacity.usable().0), "{capacity:?}");
    let at = settle(&mut capacity, at, 6, 5_000_000);
    assert!((4_500_000..=5_500_000).contains(&capacity.usable().0), "{capacity:?}");
    settle(&mut capacity, at, 14, 50_000_000);
    assert!((42_000_000..=60_000_000).contains(&capacity.value().0), "{capacity:?}");
}

/// One host sends all that its interface carries, most of what arrives, and another one has the few tokens that are left.
#[test]
fn who_has_a_full_interface_does_not_speak_for_who_lacks_tokens() {
    for believed_at in [117_000_000, 150_000_000] {
        let mut capacity = believed(believed_at);
        capacity.was_full = true;
        let interface = 110_000_000;
        for round in 0..20 {
            let usable = capacity.usable().0;
            let tokens = u16::try_from(interface * 1000 / usable + 1).unwrap();
            let rest = (usable - interface).min(interface);
            let of = |sent, held_back, tokens| SenderReport {
                sent: BytesPerSec(sent),
                held_back,
                tokens,
            };
            let starved = of(rest, HeldBack::Tokens, 1000 - tokens);
            let senders = [of(interface, HeldBack::Source, tokens), starved];
            let outlook = outlook_of(LINK_TOKENS, false, |_, _| 2);
            let arrived = BytesPerSec(interface + rest);
            let now = Instant(round * 700_000_000);
            capacity.learn(now, Duration::from_millis(10), arrived, &senders, &outlook);
        }
        assert!(capacity.usable().0 > interface * 19 / 10, "{believed_at}: {capacity:?}");
    }
}

/// The only sender has an interface that carries a tenth of what the link does.
#[test]
fn a_link_whose_senders_cannot_show_its_end_is_open_until_that_is_met() {
    let mut capacity = believed(12_500_000);
    let outlook = outlook_of(LINK_TOKENS, false, |_, _| 1);
    let mut learn = |round: u64, sent, held_back, arrived| {
        let sender = SenderReport { sent: BytesPerSec(sent), held_back, tokens: 1000 };
        let now = Instant(round * 700_000_000);
        capacity.learn(now, Duration::from_millis(10), BytesPerSec(arrived), &[sender], &outlook);
        capacity.is_open()
    };
    assert!(!learn(0, 10_000_000, HeldBack::Source, 10_000_000), "one round may be a beginning");
    assert!(
        (1..5).all(|round| learn(round, 10_000_000, HeldBack::Source, 10_000_000) || round < 3)
    );
    assert!((5..20).all(|round| !learn(round, 20_000_000, HeldBack::Link, 5_000_000)));
    let after = (20..25).any(|round| learn(round, 4_000_000, HeldBack::Source, 4_000_000));
    assert!(!after, "its end is known now");
}

#[test]
fn an_outage_is_no_capacity_and_a_low_estimate_is_doubted_when_idle() {
    let mut capacity = believed(12_500_000);
    let at = settle(&mut capacity, 0, 10, 50_000_000);
    let before = capacity.value();
    let at = settle(&mut capacity, at, 20, 0);
    assert_eq!(capacity.value(), before, "nothing arrives");
    let at = settle(&mut capacity, at, 20, 100_000);
    assert!(capacity.value().0 < 200_000, "{capacity:?}");
    for round in at..at + 30 {
        let now = Instant(round * 700_000_000);
        capacity.learn(
            now,
            Duration::from_millis(40),
            BytesPerSec(0),
            &[],
            &outlook_of(LINK_TOKENS, false, |_, _| 0),
        );
    }
    assert!(capacity.value().0 > 20_000_000, "{capacity:?}");
}

/// After an outage the first round trip is measured with messages that waited for its end.
#[test]
fn a_round_that_began_with_very_late_messages_ends_soon() {
    let mut capacity = believed(50_000_000);
    capacity.start_round(Instant(0), Duration::from_secs(20));
    settle(&mut capacity, 0, 8, 5_000_000);
    assert!(capacity.value().0 < 10_000_000, "{capacity:?}");
}

/// What was tried last is what people see for as long as nothing moves.
#[test]
fn a_probe_that_nobody_is_left_to_follow_is_taken_back() {
    let line = 25_000_000;
    let mut capacity = believed(line);
    let at = settle(&mut capacity, 0, 1, line);
    assert!(capacity.value().0 > line * 3 / 2, "it is probed: {capacity:?}");
    for round in at..at + 5 {
        let outlook = outlook_of(LINK_TOKENS, false, |_, _| 0);
        let (now, nothing) = (Instant(round * 700_000_000), BytesPerSec(0));
        capacity.learn(now, Duration::from_millis(40), nothing, &[], &outlook);
    }
    assert!(capacity.value().0 <= line * 11 / 10, "{capacity:?}");
}

/// For a round after each step a full link's queue swallows all that is allowed, and nobody sees a limit.
#[test]
fn a_queue_is_not_taken_for_the_link() {
    let line = 7_500_000;
    let mut capacity = believed(12_500_000);
    let (mut allowed_before, mut highest) = (0, 0);
    for round in 0..60 {
        let allowed = capacity.usable().0;
        let swallowed = allowed > allowed_before;
        allowed_before = allowed;
        let fits = swallowed || allowed <= line;
        let sender = SenderReport {
            sent: BytesPerSec(if fits { allowed } else { line }),
            held_back: if fits { HeldBack::Tokens } else { HeldBack::Link },
            tokens: 1000,
        };
        capacity.learn(
            Instant(round * 700_000_000),
            Duration::from_millis(40),
            BytesPerSec(allowed.min(line)),
            &[sender],
            &outlook_of(LINK_TOKENS, false, |_, _| 1),
        );
        if round > 10 {
            highest = highest.max(capacity.value().0);
        }
    }
    assert!(highest <= line * 13 / 10, "{highest}");
}

/// Each VM ends while its streams still gain speed, so that nobody ever says that the link is full.
#[test]
fn a_step_that_is_too_large_for_a_link_of_small_vms_is_taken_back() {
    for line in [31_250_000, 39_500_000] {
        settles_near(line);
    }
}

fn settles_near(line: u64) {
    let mut capacity = believed(12_500_000);
    let mut beyond = 0;
    for round in 0..60 {
        let allowed = capacity.usable().0;
        let held_back = if allowed > line { HeldBack::Source } else { HeldBack::Tokens };
        let sent = BytesPerSec(allowed.min(line));
        let sender = SenderReport { sent, held_back, tokens: 1000 };
        let now = Instant(round * 700_000_000);
        let outlook = outlook_of(LINK_TOKENS, false, |_, _| 1);
        capacity.learn(now, Duration::from_millis(40), sent, &[sender], &outlook);
        beyond += u32::from(capacity.value().0 > line * 5 / 4);
    }
    assert!((1..15).contains(&beyond), "{beyond}: {capacity:?}");
}

/// Many hosts with small VMs: an eighth of the tokens is always on its way from one to the next.
#[test]
fn tokens_that_change_hands_do_not_keep_an_estimate_down() {
    let mut capacity = believed(12_500_000);
    for round in 0..20 {
        let (sent, held_back) = (capacity.usable().share(87), HeldBack::Tokens);
        let senders = [SenderReport { sent, held_back, tokens: 87 }; 10];
        let arrived = BytesPerSec(sent.0 * 10);
        let outlook = outlook_of(LINK_TOKENS, true, |_, _| 1);
        let now = Instant(round * 700_000_000);
        capacity.learn(now, Duration::from_millis(40), arrived, &senders, &outlook);
    }
    assert!(capacity.value().0 > 100_000_000, "{capacity:?}");
}

/// Of ten hosts whose VMs take seconds three are always just beginning one.
#[test]
fn hosts_between_two_vms_do_not_keep_an_estimate_down() {
    let mut capacity = believed(12_500_000);
    for round in 0..20 {
        let share = capacity.usable().share(87);
        let sends = SenderReport { sent: share, held_back: HeldBack::Tokens, tokens: 87 };
        let half = BytesPerSec(share.0 / 2);
        let begins = SenderReport { sent: half, held_back: HeldBack::Source, tokens: 87 };
        let senders = [[sends; 7].as_slice(), &[begins; 3]].concat();
        let arrived = BytesPerSec(share.0 * 17 / 2);
        let outlook = outlook_of(LINK_TOKENS, true, |_, _| 1);
        let now = Instant(round * 700_000_000);
        capacity.learn(now, Duration::from_millis(40), arrived, &senders, &outlook);
    }
    assert!(capacity.value().0 > 100_000_000, "{capacity:?}");
}

/// No interface carries more than its host may send, and one host in eight is between two VMs.
#[test]
fn interfaces_that_are_used_up_let_in_a_further_vm() {
    let interface = 12_500_000;
    let mut capacity = believed(100_000_000);
    for round in 0..8 {
        let tokens = scaled(interface, LINK_TOKENS.into(), capacity.usable().0) as u16;
        let flows = SenderReport {
            sent: capacity.usable().share(tokens),
            held_back: HeldBack::Source,
            tokens,
        };
        let many = usize::from(LINK_TOKENS / tokens) * 7 / 8;
        let arrived = BytesPerSec(flows.sent.0 * many as u64);
        let under_way = |divided: BytesPerSec, _| (divided.0 / interface) as usize;
        let outlook = outlook_of(LINK_TOKENS, true, under_way);
        let now = Instant(round * 700_000_000);
        let senders = alloc::vec![flows; many];
        capacity.learn(now, Duration::from_millis(20), arrived, &senders, &outlook);
    }
    assert!(capacity.value().0 > 150_000_000, "{capacity:?}");
}

/// One VM after the other, each over within a second: a third of the time nobody has the tokens.
#[test]
fn a_link_of_quick_vms_is_found_to_carry_more() {
    let line = 200_000_000;
    let mut capacity = believed(50_000_000);
    for sample in 0..600 {
        let allowed = BytesPerSec(capacity.usable().0.min(line));
        let sends = SenderReport { sent: allowed, held_back: HeldBack::Tokens, tokens: 1000 };
        let idle = SenderReport { sent: BytesPerSec(0), held_back: HeldBack::Idle, tokens: 0 };
        let sender = if sample % 9 < 6 { sends } else { idle };
        let outlook = outlook_of(LINK_TOKENS, true, |_, _| 1);
        let now = Instant(sample * 100_000_000);
        capacity.learn(now, Duration::from_millis(20), sender.sent, &[sender], &outlook);
    }
    assert!(capacity.value().0 > line * 3 / 4, "{capacity:?}");
}

/// The host that has nearly all tokens moves a guest that hangs.
#[test]
fn tokens_that_a_host_cannot_use_are_not_missed() {
    let mut capacity = believed(12_500_000);
    let from = settle(&mut capacity, 0, 10, 50_000_000);
    let before = capacity.value();
    for round in from..from + 20 {
        let sent = capacity.usable().share(49);
        let hangs = SenderReport { sent: BytesPerSec(0), held_back: HeldBack::Source, tokens: 951 };
        let flows = SenderReport { sent, held_back: HeldBack::Tokens, tokens: 49 };
        // Small figures are told less exactly.
        let arrived = sent.permille(930);
        let outlook = outlook_of(LINK_TOKENS, false, |_, _| 1);
        let now = Instant(round * 700_000_000);
        capacity.learn(now, Duration::from_millis(40), arrived, &[hangs, flows], &outlook);
    }
    assert_eq!(capacity.value(), before);
}

#[test]
fn wide_probes_that_fail_become_seldom() {
    // The link and the one sender's interface carry nearly the same.
    let (line, nic) = (50_000_000, 52_000_000);
    let mut capacity = believed(12_500_000);
    let mut beyond = [0_u32; 2];
    for round in 0..600 {
        let allowed = capacity.usable().0;
        let arrived = allowed.min(line);
        let held_back = if allowed > line { HeldBack::Link } else { HeldBack::Tokens };
        let sent = BytesPerSec(arrived);
        let sender = SenderReport { sent, held_back, tokens: 1000 };
        let now = Instant(round * 700_000_000);
        let under_way = |divided: BytesPerSec, _| 1 + usize::from(divided.0 > nic);
        let outlook = outlook_of(LINK_TOKENS, true, under_way);
        capacity.learn(now, Duration::from_millis(40), sent, &[sender], &outlook);
        let wide = capacity.usable().0 > nic && !capacity.is_tried_alone();
        beyond[usize::from(round >= 300)] += u32::from(wide);
    }
    assert!(beyond[0] > 0, "it is tried");
    assert!(beyond[1] * 2 <= beyond[0], "ever more seldom: {beyond:?}");
    assert!((47_000_000..=55_000_000).contains(&capacity.usable().0), "{capacity:?}");
}

/// One sender's interface carries no more, and the VM that is let in beside it never begins.
#[test]
fn a_probe_for_a_vm_that_does_not_begin_is_taken_back() {
    let (nic, floor) = (125_000_000, 160_000_000);
    let mut capacity = believed(140_000_000);
    let mut beyond = 0;
    for round in 0..100 {
        let allowed = capacity.usable().0;
        let tokens = scaled(nic, LINK_TOKENS.into(), allowed).min(LINK_TOKENS.into()) as u16;
        let sent = BytesPerSec(nic.min(allowed));
        let sender = SenderReport { sent, held_back: HeldBack::Source, tokens };
        let fits = allowed > floor;
        let under_way = |divided: BytesPerSec, _| 1 + usize::from(divided.0 > floor);
        let divided = if fits { LINK_TOKENS } else { tokens };
        let outlook = outlook_of(divided, true, under_way);
        let now = Instant(round * 700_000_000);
        capacity.learn(now, Duration::from_millis(40), sent, &[sender], &outlook);
        beyond += u32::from(fits);
    }
    assert!((1..=35).contains(&beyond), "{beyond}");
}

/// A VM that is let in to see whether a full link carries more is under way for nothing: the first round in
/// which less arrives than is allowed is enough to take that back.
#[test]
fn a_wide_step_that_brings_nothing_lasts_no_longer_than_its_trial() {
    let (line, round_trip) = (50_000_000, Duration::from_millis(40));
    let mut capacity = believed(line);
    let trial = trial(Tuning::default(), round_trip);
    let (mut since, mut longest) = (None, Duration::ZERO);
    for round in 0..300 {
        let now = Instant(round * 700_000_000);
        let allowed = capacity.usable().0;
        let arrived = BytesPerSec(allowed.min(line));
        let held_back = if allowed > line { HeldBack::Link } else { HeldBack::Tokens };
        let sender = SenderReport { sent: arrived, held_back, tokens: 1000 };
        let under_way = |divided: BytesPerSec, _| 1 + usize::from(divided.0 > line);
        let outlook = outlook_of(LINK_TOKENS, true, under_way);
        capacity.learn(now, round_trip, arrived, &[sender], &outlook);
        let beyond = capacity.usable().0 > line * 5 / 4;
        since = since.or(Some(now)).filter(|_| beyond);
        longest = longest.max(since.map_or(Duration::ZERO, |since| now.since(since)));
    }
    assert!(longest > trial / 2, "{longest:?}");
    assert!(longest <= trial, "{longest:?}, a trial takes {trial:?}");
}

#[test]
fn streams_that_carry_all_they_can_let_in_a_further_vm_and_raise_nothing_else() {
    // One VM's streams carry 45 MB/s, which is known; the estimate has come to 50.
    let sender =
        SenderReport { sent: BytesPerSec(45_000_000), held_back: HeldBack::Source, tokens: 947 };
    let learnt = |others_wait: bool| {
        let mut capacity = believed(50_000_000);
        let under_way =
            |divided: BytesPerSec, _| 1 + usize::from(others_wait && divided.0 > 50_000_000);
        let outlook = outlook_of(948, false, under_way);
        for round in 0..5 {
            let now = Instant(round * 700_000_000);
            let round_trip = Duration::from_millis(20);
            capacity.learn(now, round_trip, sender.sent, &[sender], &outlook);
        }
        capacity.value().0
    };
    assert!(learnt(true) >= 75_000_000, "a second one is let in: {}", learnt(true));
    assert_eq!(learnt(false), 50_000_000, "nobody would use more");
}

#[test]
fn respects_the_ceiling_and_ignores_old_gossip() {
    let ceiling = Some(BytesPerSec(20_000_000));
    let mut capacity = Capacity::new(Some(BytesPerSec(12_500_000)), ceiling, 50, Tuning::default());
    settle(&mut capacity, 0, 10, 50_000_000);
    assert_eq!(capacity.value(), BytesPerSec(20_000_000));
    let mut old = capacity.gossip(crate::ids::LinkId(1));
    old.epoch -= 1;
    assert!(!capacity.adopt(&old));
}

/// Tokens have just been granted, and the streams have hardly begun.
#[test]
fn the_first_few_bytes_are_no_reason_to_try_more() {
    let mut capacity = believed(100_000_000);
    let few = BytesPerSec(100_000);
    let sender = SenderReport { sent: few, held_back: HeldBack::Source, tokens: 1000 };
    capacity.learn(
        Instant(0),
        Duration::from_millis(300),
        few,
        &[sender],
        &outlook_of(LINK_TOKENS, false, |_, _| 1),
    );
    assert_eq!(capacity.value().0, 100_000_000);
}

/// The estimate of a link that has been thin, after it has recovered; `delay_ms`: of messages, by the round.
fn recovered(thin: u64, delay_ms: impl Fn(u64) -> u64) -> u64 {
    let mut capacity = believed(thin);
    for round in 0..100 {
        let (line, delay_ms) = if round < 20 { (thin, 0) } else { (50_000_000, delay_ms(round)) };
        for _ in 0..8 {
            capacity.heard_round_trip(
                Instant(round * 700_000_000),
                Duration::from_millis(40 + delay_ms),
            );
        }
        settle(&mut capacity, round, 1, line);
    }
    capacity.value().0
}

#[test]
fn neither_bursts_nor_a_longer_path_keep_an_estimate_down() {
    assert!(recovered(5_000_000, |round| if round % 4 == 0 { 50 } else { 0 }) >= 45_000_000);
    assert!(recovered(60_000, |_| 50) >= 45_000_000);
}

#[test]
fn probes_take_little_of_a_large_reserve() {
    let line = 50_000_000;
    let mut capacity = Capacity::new(Some(BytesPerSec(line)), None, 500, Tuning::default());
    let used = (0..400).map(|round| {
        settle(&mut capacity, round, 1, line);
        capacity.usable().0.min(line)
    });
    let mean = used.sum::<u64>() / 400;
    assert!((line / 2..line * 55 / 100).contains(&mean), "{mean}");
}

/// Most issuers are unreachable, so the sender has a twentieth of the tokens, and all that they allow arrives.
#[test]
fn few_tokens_do_not_raise_the_estimate_to_a_multiple_of_what_was_delivered() {
    let line = 6_250_000;
    let mut capacity = believed(line);
    for round in 0..30 {
        let arrived = capacity.usable().share(50).min(BytesPerSec(line));
        let sender = SenderReport { sent: arrived, held_back: HeldBack::Tokens, tokens: 50 };
        let (now, outlook) = (Instant(round * 700_000_000), outlook_of(50, false, |_, _| 1));
        capacity.learn(now, Duration::from_millis(30), arrived, &[sender], &outlook);
        assert!(capacity.usable().0 <= 2 * line, "round {round}: {capacity:?}");
    }
}

/// A link that is sampled four times a second, as by a carrier. Each sample shows the share of the one before.
struct Sampled {
    capacity: Capacity,
    line: u64,
    samples: u64,
    allowed: u64,
    /// Usable rate from which on a further VM would start.
    second_vm_from: u64,
}

impl Sampled {
    fn new(capacity: Capacity, line: u64) -> Self {
        Self { allowed: capacity.usable().0, capacity, line, samples: 0, second_vm_from: u64::MAX }
    }

    /// The estimate after each of so many samples.
    fn run(&mut self, samples: usize) -> Vec<u64> {
        (0..samples).map(|_| self.sample(true)).collect()
    }

    fn idle(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            self.sample(false);
        }
    }

    fn sample(&mut self, sends: bool) -> u64 {
        self.samples += 1;
        let allowed = core::mem::replace(&mut self.allowed, self.capacity.usable().0);
        let sent = BytesPerSec(if sends { allowed.min(self.line) } else { 0 });
        let held_back = if allowed > self.line { HeldBack::Link } else { HeldBack::Tokens };
        let senders = [SenderReport { sent, held_back, tokens: 1000 }];
        let under_way = |divided: BytesPerSec, _| 1 + usize::from(divided.0 >= self.second_vm_from);
        let outlook = outlook_of(LINK_TOKENS, false, under_way);
        let (now, senders) = (Instant(self.samples * 250_000_000), &senders[..usize::from(sends)]);
        self.capacity.learn(now, Duration::from_millis(10), sent, senders, &outlook);
        self.capacity.value().0
    }
}

fn unknown() -> Capacity {
    Capacity::new(None, None, 50, Tuning::default())
}

fn recalled(estimate: u64) -> Capacity {
    let mut capacity = unknown();
    capacity.recall(Memory::new(BytesPerSec(estimate), Some(BytesPerSec(estimate))));
    capacity
}

fn is_near(estimate: u64, line: u64) -> bool {
    (line * 9 / 10..=line * 12 / 10).contains(&estimate)
}

#[test]
fn an_unknown_link_of_any_speed_is_found_in_a_few_samples_and_overshot_briefly() {
    for megabits in [20, 100, 130, 800, 1000, 5000, 10_000, 40_000] {
        let line = megabits * 125_000;
        let course = Sampled::new(unknown(), line).run(40);
        assert!(course[..6].iter().any(|estimate| *estimate >= line), "{megabits}: {course:?}");
        let beyond = course.iter().filter(|estimate| **estimate > line * 5 / 4).count();
        assert!(beyond <= 6, "{megabits}: {course:?}");
        assert!(course[16..].iter().all(|one| is_near(*one, line)), "{megabits}: {course:?}");
    }
}

#[test]
fn a_queue_a_known_rate_and_a_further_vm_each_prevent_a_leap() {
    let line = 1_250_000_000;
    let leaps = |link: &mut Sampled| link.run(2)[1] > DEFAULT_INITIAL.0 * 2;
    assert!(leaps(&mut Sampled::new(unknown(), line)));
    let mut queued = unknown();
    queued.heard_round_trip(Instant(0), Duration::from_millis(10));
    queued.heard_round_trip(Instant(0), Duration::from_millis(40));
    assert!(!leaps(&mut Sampled::new(queued, line)));
    assert!(!leaps(&mut Sampled::new(believed(DEFAULT_INITIAL.0), line)));
    assert!(!leaps(&mut Sampled::new(recalled(DEFAULT_INITIAL.0), line)));
    let second_vm_from = DEFAULT_INITIAL.0 * 3;
    assert!(!leaps(&mut Sampled { second_vm_from, ..Sampled::new(unknown(), line) }));
}

#[test]
fn arrivals_beyond_what_was_sent_cause_no_leap() {
    let mut capacity = unknown();
    let usable = capacity.usable();
    let sender =
        SenderReport { sent: usable.permille(500), held_back: HeldBack::Tokens, tokens: 1000 };
    let outlook = outlook_of(LINK_TOKENS, false, |_, _| 1);
    capacity.learn(Instant(0), Duration::from_millis(10), usable, &[sender], &outlook);
    assert!(capacity.value().0 <= DEFAULT_INITIAL.0 * 2, "{capacity:?}");
}

#[test]
fn a_leap_stops_at_the_ceiling() {
    let ceiling = BytesPerSec(60_000_000);
    let capacity = Capacity::new(None, Some(ceiling), 50, Tuning::default());
    assert_eq!(Sampled::new(capacity, 1_250_000_000).run(20).into_iter().max(), Some(ceiling.0));
}

#[test]
fn a_wrong_memory_is_corrected_within_seconds_and_does_not_return() {
    for (memory, line) in [(1_250_000_000, 12_500_000), (250_000, 125_000_000)] {
        let mut link = Sampled::new(recalled(memory), line);
        let course = link.run(40);
        assert!(course[20..].iter().all(|one| is_near(*one, line)), "{course:?}");
        link.idle(60);
        assert!(is_near(link.capacity.value().0, line), "{:?}", link.capacity);
    }
}

#[test]
fn a_measurement_replaces_what_was_learned_and_lasts_on_an_idle_link() {
    let mut link = Sampled::new(unknown(), 125_000_000);
    link.run(40);
    let mut other = link.capacity.clone();
    link.capacity.take_measurement(BytesPerSec(1_000_000));
    link.idle(60);
    assert_eq!(link.capacity.value().0, 1_000_000);
    assert!(other.adopt(&link.capacity.gossip(crate::ids::LinkId(1))));
    let mut restarted = Sampled::new(unknown(), 0);
    restarted.capacity.recall(link.capacity.memory().unwrap());
    restarted.idle(60);
    assert_eq!(restarted.capacity.value().0, 1_000_000);
}

#[test]
fn a_memory_ranks_above_the_first_guess_and_below_the_ceiling_and_running_hosts() {
    let configured = || {
        Capacity::new(
            Some(BytesPerSec(1_000_000)),
            Some(BytesPerSec(9_000_000)),
            50,
            Tuning::default(),
        )
    };
    assert_eq!(configured().memory(), None);
    for (memory, expect) in [(5_000_000, 5_000_000), (u64::MAX, 9_000_000), (0, LEAST.value)] {
        let mut capacity = configured();
        capacity.recall(Memory::new(BytesPerSec(memory), Some(BytesPerSec(memory))));
        assert_eq!(capacity.value().0, expect);
        assert!(capacity.assumed().0 <= 1_000_000, "no pause is planned from a memory");
    }
    let (link, mut running) = (crate::ids::LinkId(1), unknown());
    running.take_measurement(BytesPerSec(2_000_000));
    let mut restarted = recalled(50_000_000);
    assert!(!running.adopt(&restarted.gossip(link)) && restarted.adopt(&running.gossip(link)));
}

/// A migration that is being set up has few tokens, and a busy host uses only a part of its share.
#[test]
fn late_reports_of_a_lightly_used_link_do_not_cut_its_estimate() {
    for (tokens, sent, held_back, is_cut) in [
        (6, 60_000, HeldBack::Tokens, false),
        (1000, 3_000_000, HeldBack::Tokens, false),
        (1000, 11_800_000, HeldBack::Tokens, true),
        (6, 60_000, HeldBack::Link, true),
    ] {
        let mut capacity = believed(12_500_000);
        let sender = SenderReport { sent: BytesPerSec(sent), held_back, tokens };
        for round in 0..4 {
            let (now, arrived) = (Instant(round * 700_000_000), BytesPerSec(sent / 2));
            let outlook = outlook_of(tokens, false, |_, _| 1);
            capacity.learn(now, Duration::from_millis(40), arrived, &[sender], &outlook);
        }
        assert_eq!(capacity.value().0 < 12_500_000, is_cut, "{sender:?}");
    }
}

#[test]
fn one_blocked_round_with_few_tokens_is_a_hiccup() {
    let mut capacity = believed(12_500_000);
    for (round, held_back) in (0..).zip([HeldBack::Source, HeldBack::Tokens, HeldBack::Link]) {
        let sent = BytesPerSec(200_000);
        let (now, sender) =
            (Instant(round * 700_000_000), SenderReport { sent, held_back, tokens: 40 });
        capacity.learn(
            now,
            Duration::from_millis(40),
            sent,
            &[sender],
            &outlook_of(40, false, |_, _| 1),
        );
    }
    assert_eq!((capacity.full_rounds, capacity.value().0), (1, 12_500_000));
}
