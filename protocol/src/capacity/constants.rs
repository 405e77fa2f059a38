//! The constants of a link's estimate, each with its reason. `lifeboat-sim experiment sensitivity` halves and doubles them.

use core::time::Duration;

use crate::tuning::{Constant, Name};

/// Never estimate less, bytes per second: gossip itself takes some of it. Less, and what is divided rounds
/// down to nothing; more, and a slow link is asked for more than it has for ever.
pub(crate) const LEAST: Constant<u64> = Name::Least.of(32 * 1024);
/// First upward step, thousandths: small, since a link that is in fact full pays for it, and
/// may be oversubscribed by a tenth at most. Smaller steps take longer,
/// and those below what [`FOLLOWED_PERMILLE`] overlooks are taken to be followed on a full link, too.
pub(crate) const FIRST_STEP_PERMILLE: Constant<u64> = Name::FirstStep.of(80);
/// Largest upward step, thousandths: doubling, as TCP's slow start does. Less finds a link that was believed
/// to be slow later; more asks for several times what there is before anybody can say so.
pub(crate) const LARGEST_STEP_PERMILLE: Constant<u64> = Name::LargestStep.of(1000);
/// Pause between probes of a link that was found full: three rounds, as many as a cut looks back on. Less
/// oversubscribes a full link more often; more is slower to see that it carries more again.
pub(crate) const PROBE_PAUSE: Constant<Duration> = Name::ProbePause.of(Duration::from_secs(2));
/// Smallest wide step, thousandths: a VM that is started for it gets a third of the link. With less it is
/// under way for long and carries little; with more the link must have half as much again for the step
/// to be followed.
pub(crate) const WIDE_STEP_PERMILLE: Constant<u64> = Name::WideStep.of(500);
/// Part of the estimate before a wide probe below which what it brought counts as nothing, thousandths: as
/// much as the reserve and the measuring may be off by. With less a failure passes for a success and is
/// repeated at once; with more it is the other way about.
pub(crate) const BROUGHT_PERMILLE: Constant<u64> = Name::Brought.of(1100).near(1000);
/// Part of the estimate that must still arrive for a link that is found full to be tried with one VM
/// more, thousandths: it is what it was, not another one. Nearer to all of it, a hiccup discards what was
/// learnt of how many VMs share it well; further off, that outlives the link that it was learnt on.
pub(crate) const SAME_PERMILLE: Constant<u64> = Name::Same.of(750).near(1000);
/// Part of what arrived that an estimate is set to after a trial, thousandths: enough for all of it to
/// be divided again, less the usual reserve. Less loses a part with each trial; more asks for what the link
/// has just shown not to carry.
pub(crate) const ARRIVED_PERMILLE: Constant<u64> = Name::Arrived.of(1050).near(1000);
/// Shortest round: a change acts, arrives, is measured over a heartbeat, and is told. With less the round
/// shows what was before the change; with more the estimate follows the link that much later.
pub(crate) const SHORTEST_ROUND: Constant<Duration> =
    Name::ShortestRound.of(Duration::from_millis(600));
/// Round trips of a round where these are longer: the grant goes out, its bytes arrive, and streams need
/// another one to follow. Less and more do what they do for [`SHORTEST_ROUND`].
pub(crate) const ROUND_TRIPS_OF_A_ROUND: Constant<u32> = Name::RoundTripsOfARound.of(3);
/// Part of a round that is left out, its beginning, one in so many: what it brings was sent before the last
/// change acted. A smaller one lets in what was before; a larger one leaves fewer samples to a mean.
pub(crate) const UNSETTLED_PART: Constant<u32> = Name::UnsettledPart.of(3);
/// What must have arrived of what was allowed, on the mean of a round, for the allowance to count as
/// the limit, thousandths. A probe of a full link by the first step yields 926 at most. Less takes that for
/// success and probes without end; more is never reached, since carriers stay a little below their share.
pub(crate) const FOLLOWED_PERMILLE: Constant<u64> = Name::Followed.of(950).near(1000);
/// The same where those with half of the tokens say that these are the limit: while one VM ends and the
/// next one begins they do, whatever arrives. Less, and the estimate rises at every handover; more, and it
/// does not rise while VMs are short.
pub(crate) const MOSTLY_PERMILLE: Constant<u64> = Name::Mostly.of(800).near(1000);
/// Part of the tokens that may be with senders whom the link holds back, for the others' word to count,
/// thousandths: hardly any. Less, and one slow stream silences all; more, and a full link is probed.
pub(crate) const HARDLY_PERMILLE: Constant<u64> = Name::Hardly.of(100);
/// What must be missing of it for the link to count as full: arrivals below this, thousandths of what
/// was allowed. Between this and [`FOLLOWED_PERMILLE`] the estimate stays, unless nearly all name the link.
/// Less, and a link that has lost a tenth goes on being oversubscribed; more, and what carriers leave unused is taken for a full link.
pub(crate) const FULL_PERMILLE: Constant<u64> = Name::Full.of(900).near(1000);
/// Tokens held, thousandths of those for which there is a use, from which on their number can be what
/// holds senders back. Less, and an estimate is raised by senders who have not got what there is; more, and
/// a single slice whose issuer is slow keeps it down.
pub(crate) const WHOLE_PERMILLE: Constant<u64> = Name::Whole.of(900).near(1000);
/// The same where many hold some: where VMs are small and hosts many, tokens change hands all the time, and
/// an eighth of them lies with nobody. Less and more do what they do for [`WHOLE_PERMILLE`].
pub(crate) const CHANGING_HANDS_PERMILLE: Constant<u64> = Name::ChangingHands.of(750).near(1000);
/// How many senders are many for that. With fewer, one of them that starts late is a quarter of the link
/// and more, not what always changes hands; asked for more, clusters of some hosts are left out.
pub(crate) const MANY_SENDERS: Constant<usize> = Name::ManySenders.of(4);
/// What of the tokens held must be used up for that, thousandths: of ten senders one may be between two VMs.
/// Less, and senders that wait for their guests raise the estimate; more, and it never is so.
pub(crate) const NEARLY_ALL_PERMILLE: Constant<u64> = Name::NearlyAll.of(850).near(1000);
/// Full rounds in a row before a cut: one may be a hiccup, and tokens that change hands leave a gap in one.
/// More follows a link that has really shrunk a round later each.
pub(crate) const ROUNDS_TO_CUT: Constant<u8> = Name::RoundsToCut.of(2);
/// Smallest part of the estimate that one cut leaves, thousandths: less than a tenth within two
/// seconds is rather a hiccup of everyone at once, and from a sixteenth it is back after four rounds.
/// With less it takes longer; with more a link that has shrunk that far is found in several cuts.
pub(crate) const LEAST_CUT_PERMILLE: Constant<u64> = Name::LeastCut.of(63);
/// Part of the most that was ever seen to arrive below which an estimate rises on whatever those who
/// send carry, thousandths: two doublings. With less one that is stuck keeps it down; with more it rises on
/// the word of a few.
pub(crate) const SUNKEN_PERMILLE: Constant<u64> = Name::Sunken.of(250);
/// Idleness after which an estimate that was cut is doubted: nobody tries a link that is taken to be
/// slow, so nobody would learn that it is not. A link may be idle for ten seconds while VMs wait, and one of them takes
/// some to begin. Sooner, every pause between two VMs brings an estimate back that was cut for good reason.
pub(crate) const DOUBTED_AFTER: Constant<Duration> = Name::DoubtedAfter.of(Duration::from_secs(7));
/// Part of the most that was ever seen to arrive, or of the first guess if that was more, that a doubted estimate is
/// raised to, thousandths. With less nobody chooses the link still; with more one that really shrank is flooded.
pub(crate) const DOUBTED_TO_PERMILLE: Constant<u64> = Name::DoubtedTo.of(500);
/// Rounds whose best arrival an estimate is cut to. With the shortest round a step in capacity has
/// settled after two seconds; twice as many would miss five. With fewer a hiccup is taken for the link.
pub(crate) const REMEMBERED_ROUNDS: Constant<usize> = Name::RememberedRounds.of(3);
/// Rounds for which a link that was found full is tried by no more than the first step, unless more arrives than
/// did then: several probes with their pauses. With fewer a handover that blurs one probe leads to a larger one; with
/// more a link of small VMs, which never use all that they may, is seen later to carry more.
pub(crate) const KNOWN_FULL_ROUNDS: Constant<u32> = Name::KnownFull.of(20);
