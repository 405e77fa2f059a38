//! Searches all choices and timings of a script.

use std::hash::{Hash, Hasher};

use stateright::{Model, Property};

use super::{
    actions::Action,
    checks::{Mark, Rule},
    planted::Planted,
    scripts::{SCRIPTS, Script, Timing},
    world::World,
};
use crate::model::{NoSuchModel, Report, Size, handover::mark, search};

/// The names of the ownership models.
pub fn names() -> impl Iterator<Item = &'static str> {
    SCRIPTS.iter().map(|script| script.name)
}

/// Searches one of them, with or without an injected bug.
///
/// # Errors
/// [`NoSuchModel`] unless it is one of [`names`].
pub fn run(
    name: &str,
    size: Size,
    planted: Option<Planted>,
    threads: usize,
) -> Result<Report, NoSuchModel> {
    let script = SCRIPTS.iter().find(|script| script.name == name).ok_or(NoSuchModel)?;
    Ok(search(name, Ownership { script, size, planted }, threads))
}

struct Ownership {
    script: &'static Script,
    size: Size,
    planted: Option<Planted>,
}

#[derive(Clone)]
struct State {
    world: World,
    /// How many of the script's choices have been made.
    chosen: usize,
    identity: u64,
}

impl State {
    fn new(world: World, chosen: usize) -> Self {
        Self { identity: mark(&(&world, chosen)), world, chosen }
    }

    fn keeps(&self, rule: Rule) -> bool {
        self.world.audit.broken().is_none_or(|(broken, _)| *broken != rule)
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.identity);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.identity == other.identity
    }
}

impl Model for Ownership {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(World::new(self.script.setup, self.planted), 0)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let (timing, choice) = match self.script.choices.get(state.chosen) {
            _ if state.world.audit.broken().is_some() => return,
            Some(next) => *next,
            None if state.chosen > self.script.choices.len() => return,
            None => (Timing::AtRest, &[Action::Heal][..]),
        };
        match (timing, self.size) {
            _ if timing == Timing::AtOnce || state.world.is_at_rest() => actions.extend(choice),
            (Timing::Later, Size::Small) | (Timing::AtRest, Size::Small | Size::Ci) => {
                actions.push(Action::Settle);
            }
            _ => actions.extend(choice.iter().chain(&[Action::Step])),
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut world = state.world.clone();
        if !world.apply(action) {
            world = state.world.clone();
        }
        let is_choice = !matches!(action, Action::Step | Action::Settle);
        Some(State::new(world, state.chosen + usize::from(is_choice)))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        // A property is a function pointer, which cannot capture its rule.
        macro_rules! always {
            ($rule:expr) => {
                Property::always($rule.text(), |_, state: &State| state.keeps($rule))
            };
        }
        vec![
            always!(Rule::OneInstance),
            always!(Rule::WritesKept),
            always!(Rule::NothingStopped),
            always!(Rule::BothAlarm),
            always!(Rule::TruthfulReport),
            always!(Rule::NoNeedlessHold),
            always!(Rule::RunsAgain),
            Property::sometimes("reached: the script's purpose", |model: &Self, state: &State| {
                let mut wanted = model.script.reaches.iter().chain(&[Mark::Healed]);
                wanted.all(|mark| state.world.audit.marks().contains(mark))
            }),
        ]
    }
}
