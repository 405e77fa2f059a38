//! Where each tunable constant is defined.

use crate::tuning::Name;
#[cfg(feature = "tuning")]
use crate::{
    allocation, bandwidth, capacity, departures, membership, migration, order, pause, scheduler,
    tuning::Times, vm,
};

macro_rules! constants {
    ($($name:ident = $constant:path,)*) => {
        impl Name {
            /// All that have an effect.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The module where it stands, and its name there.
            pub fn path(self) -> &'static str {
                match self { $(Self::$name => stringify!($constant),)* _ => "" }
            }

            /// Its value if it is so many times what it is, with its unit where that is a time.
            #[cfg(feature = "tuning")]
            pub fn shown(self, times: Times) -> alloc::string::String {
                match self { $(Self::$name => $constant.shown(times),)* _ => Default::default() }
            }

            /// The name that the constant of this name goes by.
            #[cfg(all(test, feature = "tuning"))]
            pub(crate) fn borne(self) -> Self {
                match self { $(Self::$name => $constant.name,)* _ => self }
            }
        }
    };
}

constants! {
    Least = capacity::LEAST,
    FirstStep = capacity::FIRST_STEP_PERMILLE,
    LargestStep = capacity::LARGEST_STEP_PERMILLE,
    ProbePause = capacity::PROBE_PAUSE,
    WideStep = capacity::WIDE_STEP_PERMILLE,
    Brought = capacity::BROUGHT_PERMILLE,
    Same = capacity::SAME_PERMILLE,
    Arrived = capacity::ARRIVED_PERMILLE,
    ShortestRound = capacity::SHORTEST_ROUND,
    RoundTripsOfARound = capacity::ROUND_TRIPS_OF_A_ROUND,
    UnsettledPart = capacity::UNSETTLED_PART,
    Followed = capacity::FOLLOWED_PERMILLE,
    Mostly = capacity::MOSTLY_PERMILLE,
    Hardly = capacity::HARDLY_PERMILLE,
    Full = capacity::FULL_PERMILLE,
    Whole = capacity::WHOLE_PERMILLE,
    ChangingHands = capacity::CHANGING_HANDS_PERMILLE,
    ManySenders = capacity::MANY_SENDERS,
    NearlyAll = capacity::NEARLY_ALL_PERMILLE,
    RoundsToCut = capacity::ROUNDS_TO_CUT,
    RememberedRounds = capacity::REMEMBERED_ROUNDS,
    LeastCut = capacity::LEAST_CUT_PERMILLE,
    Sunken = capacity::SUNKEN_PERMILLE,
    DoubtedAfter = capacity::DOUBTED_AFTER,
    DoubtedTo = capacity::DOUBTED_TO_PERMILLE,
    KnownFull = capacity::KNOWN_FULL_ROUNDS,
    Queue = capacity::yielding::QUEUE,
    Jitters = capacity::yielding::JITTERS,
    YieldStep = capacity::yielding::STEP_PERMILLE,
    YieldKept = capacity::yielding::KEPT_PERMILLE,
    YieldPause = capacity::yielding::PAUSE,
    TrialPause = capacity::width::PAUSE,
    TrialPauseMost = capacity::width::PAUSE_MOST,
    Trial = capacity::width::TRIAL,
    TrialRoundTrips = capacity::width::TRIAL_ROUND_TRIPS,
    Critical = order::CRITICAL_PERMILLE,
    EndsWithinTrials = order::ENDS_WITHIN_TRIALS,
    Slow = order::SLOW_PERMILLE,
    Several = order::SEVERAL_PERMILLE,
    Pressing = order::late::PRESSING,
    TriedFirst = order::late::TRIED_FIRST,
    Ample = order::late::AMPLE_PERMILLE,
    Starter = allocation::STARTER,
    WorthStarting = allocation::WORTH_STARTING,
    Switching = allocation::SWITCHING,
    Handover = allocation::HANDOVER,
    HandoverHalfRoundTrips = allocation::HANDOVER_HALF_ROUND_TRIPS,
    SlowStartRoundTrips = allocation::SLOW_START_ROUND_TRIPS,
    GainingSpeedRoundTrips = allocation::GAINING_SPEED_ROUND_TRIPS,
    WorthOfBest = allocation::WORTH_OF_BEST_PERMILLE,
    PauseRoundTrips = pause::ROUND_TRIPS,
    PauseLocal = pause::LOCAL,
    ConvergesEasily = pause::CONVERGES_EASILY_PERMILLE,
    LeastPart = pause::LEAST_PART,
    Converging = vm::CONVERGING_PERMILLE,
    LocalStart = departures::LOCAL_START,
    RampRoundTrips = departures::RAMP_ROUND_TRIPS,
    EscalateEvery = departures::patience::ESCALATE_EVERY,
    PatientPasses = departures::patience::PATIENT_PASSES,
    Shorter = departures::patience::SHORTER_PERMILLE,
    OutrunPasses = departures::patience::OUTRUN_PASSES,
    SlowedPasses = departures::patience::SLOWED_PASSES,
    SetupsInMean = migration::SETUPS_IN_MEAN,
    Head = scheduler::queue::HEAD,
    FirstRoundTrip = bandwidth::paths::FIRST_ROUND_TRIP,
    BelievedFor = bandwidth::samples::BELIEVED_FOR,
    ReservedAhead = bandwidth::order::RESERVED_AHEAD,
    KeptFor = scheduler::reservations::KEPT_FOR,
    Exhausted = migration::throughput::EXHAUSTED_PERMILLE,
    Imagined = bandwidth::estimator::IMAGINED_PERMILLE,
    Enough = allocation::ENOUGH_PERMILLE,
    FirstSetup = bandwidth::order::FIRST_SETUP,
    FirstSetupRoundTrips = bandwidth::order::FIRST_SETUP_ROUND_TRIPS,
    Lightest = migration::starts::LIGHTEST,
    SlowFor = scheduler::placement::MARGIN,
    WorthSaving = scheduler::placement::WORTH_SAVING,
    StreamWindow = bandwidth::paths::STREAM_WINDOW,
    RoundTripsInMean = membership::ROUND_TRIPS_IN_MEAN,
}
