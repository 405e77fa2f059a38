//! Constants of the control loop that can be halved and doubled, so that it can be seen what hangs on each.
//!
//! Invariant: without the cargo feature `tuning`, which no product is built with, [`Tuning`] holds nothing
//! and [`Tuning::of`] is the constant's value when this is compiled.
//!
//! Each stands where it is used, and its doc has its reason; what hangs on it is measured by
//! `lifeboat-sim experiment sensitivity`, which tries all.
//!
//! Not here: the timers of liveness, leases and repeats; what limits messages; timers that only run when
//! something has failed; the knobs in [`crate::Config`] and the
//! cluster file, which can be set as they are; the most streams of a move; the weight in the mean
//! of the jitter, which is RFC 3550's; what is only for a real QEMU, here and in the daemon; and how little of its rate a guest leaves at worst
//! ([`crate::vm::precopy_time`]), which is part of a formula that the daemon uses, too.

/// A constant that is known by a name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Constant<T> {
    pub(crate) value: T,
    #[cfg(feature = "tuning")]
    pub(crate) name: Name,
    /// The whole, if this is a part near it: then what lies between the two is halved and doubled.
    #[cfg(feature = "tuning")]
    whole: Option<T>,
}

/// A constant by its name. [`Self::path`] says where it stands. A name that is not in [`Self::ALL`] has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)] // Each constant's own doc is what there is to say.
pub enum Name {
    Least,
    FirstStep,
    LargestStep,
    ProbePause,
    WideStep,
    Brought,
    Same,
    Arrived,
    ShortestRound,
    RoundTripsOfARound,
    UnsettledPart,
    Followed,
    Mostly,
    Hardly,
    Full,
    Whole,
    ChangingHands,
    ManySenders,
    NearlyAll,
    RoundsToCut,
    RememberedRounds,
    LeastCut,
    Sunken,
    DoubtedAfter,
    DoubtedTo,
    KnownFull,
    Queue,
    Jitters,
    YieldStep,
    YieldKept,
    YieldPause,
    TrialPause,
    TrialPauseMost,
    Trial,
    TrialRoundTrips,
    Critical,
    EndsWithinTrials,
    Slow,
    Several,
    Pressing,
    NearlyOver,
    TriedFirst,
    Ample,
    Starter,
    WorthStarting,
    Switching,
    Handover,
    HandoverHalfRoundTrips,
    SlowStartRoundTrips,
    GainingSpeedRoundTrips,
    WorthOfBest,
    PauseRoundTrips,
    PauseLocal,
    ConvergesEasily,
    LeastPart,
    Converging,
    LocalStart,
    RampRoundTrips,
    EscalateEvery,
    PatientPasses,
    Shorter,
    OutrunPasses,
    SlowedPasses,
    SetupsInMean,
    Head,
    FirstRoundTrip,
    BelievedFor,
    ReservedAhead,
    KeptFor,
    Exhausted,
    Imagined,
    Enough,
    FirstSetup,
    FirstSetupRoundTrips,
    Lightest,
    PassedOverFor,
    WorthHandingOn,
    SlowFor,
    WorthSaving,
    StreamWindow,
    RoundTripsInMean,
}

impl Name {
    /// The constant of this name.
    pub(crate) const fn of<T: Copy>(self, value: T) -> Constant<T> {
        Constant {
            value,
            #[cfg(feature = "tuning")]
            name: self,
            #[cfg(feature = "tuning")]
            whole: None,
        }
    }
}

/// Which constant is another than it is: none, or one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Tuning {
    #[cfg(feature = "tuning")]
    change: Option<(Name, Times)>,
}

#[cfg(not(feature = "tuning"))]
impl<T: Copy> Constant<T> {
    /// It is a part of this whole, and near to it.
    pub(crate) const fn near(self, _: T) -> Self {
        self
    }
}

#[cfg(not(feature = "tuning"))]
impl Tuning {
    /// What a constant is.
    pub(crate) const fn of<T: Copy>(self, constant: Constant<T>) -> T {
        constant.value
    }
}

#[cfg(feature = "tuning")]
pub use with_the_feature::Times;

#[cfg(feature = "tuning")]
mod with_the_feature {
    use alloc::{format, string::String, string::ToString};
    use core::{
        ops::{Add, Sub},
        time::Duration,
    };

    use super::{Constant, Name, Tuning};

    /// How many times what it is a constant shall be.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum Times {
        /// Half of it, rounded up.
        Half,
        /// What it is.
        One,
        /// Twice as much.
        Two,
    }

    impl Times {
        /// All of them, upward.
        pub const ALL: [Self; 3] = [Self::Half, Self::One, Self::Two];
    }

    impl Tuning {
        /// One constant is so many times what it is.
        pub fn one(name: Name, times: Times) -> Self {
            Self { change: Some((name, times)) }
        }

        /// What a constant is.
        pub(crate) fn of<T: Amount>(self, constant: Constant<T>) -> T {
            match self.change {
                Some((name, times)) if name == constant.name => constant.times(times),
                _ => constant.value,
            }
        }
    }

    /// What can be halved and doubled.
    pub(crate) trait Amount:
        Copy + PartialOrd + Add<Output = Self> + Sub<Output = Self>
    {
        fn half(self) -> Self;
        fn shown(self) -> String;
    }

    impl<T: Copy> Constant<T> {
        /// It is a part of this whole, and near to it.
        pub(crate) const fn near(self, whole: T) -> Self {
            Self { whole: Some(whole), ..self }
        }
    }

    impl<T: Amount> Constant<T> {
        /// So many times what it is.
        fn times(self, times: Times) -> T {
            let scaled = |amount: T| match times {
                Times::Half => amount.half(),
                Times::One => amount,
                Times::Two => amount + amount,
            };
            match self.whole {
                Some(whole) if self.value > whole => whole + scaled(self.value - whole),
                Some(whole) => whole - scaled(whole - self.value),
                None => scaled(self.value),
            }
        }

        /// The same for people.
        pub(crate) fn shown(self, times: Times) -> String {
            self.times(times).shown()
        }
    }

    macro_rules! numbers {
        ($($number:ty)*) => {$(
            impl Amount for $number {
                fn half(self) -> Self {
                    self.div_ceil(2)
                }

                fn shown(self) -> String {
                    self.to_string()
                }
            }
        )*};
    }

    numbers!(u8 u16 u32 u64 usize);

    impl Amount for Duration {
        fn half(self) -> Self {
            self / 2
        }

        fn shown(self) -> String {
            format!("{} ms", self.as_millis())
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn one_constant_is_turned_and_no_other() {
            const STEP: Constant<u64> = Name::FirstStep.of(80);
            const PAUSE: Constant<Duration> = Name::ProbePause.of(Duration::from_secs(2));
            let tuning = Tuning::one(Name::FirstStep, Times::Two);
            assert_eq!((tuning.of(STEP), tuning.of(PAUSE)), (160, Duration::from_secs(2)));
            assert_eq!(Tuning::default().of(STEP), 80);
        }

        #[test]
        fn of_a_part_near_the_whole_the_rest_is_turned() {
            let shown = |name: Name| Times::ALL.map(|times| name.shown(times));
            assert_eq!(shown(Name::Followed), ["975", "950", "900"]);
            assert_eq!(shown(Name::Arrived), ["1025", "1050", "1100"]);
            assert_eq!(shown(Name::RememberedRounds), ["2", "3", "6"]);
            assert_eq!(shown(Name::SlowStartRoundTrips), ["1", "2", "4"]);
        }

        #[test]
        fn each_constant_goes_by_its_own_name() {
            for name in Name::ALL {
                assert_eq!(name.borne(), *name, "{} goes by another name", name.path());
                let [half, one, two] = Times::ALL.map(|times| name.shown(times));
                assert!(half != one && one != two, "{name:?}: {half}, {one}, {two}");
            }
        }
    }
}
