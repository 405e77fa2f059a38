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

/// The names of the ownership models: `ownership-*` has the rules of release 0.2.0, and `permits-*` has permits.
pub fn names() -> impl Iterator<Item = &'static str> {
    SCRIPTS.iter().map(|it| it.name).chain(SCRIPTS.iter().map(|it| it.strict_name))
}

/// Searches one of them, with or without an injected bug.
///
/// # Errors
/// [`NoSuchModel`] unless it is one of [`names`]. Only `ownership-*` models have a form with an injected bug.
pub fn run(
    name: &str,
    size: Size,
    planted: Option<Planted>,
    threads: usize,
) -> Result<Report, NoSuchModel> {
    let script = SCRIPTS.iter().find(|it| [it.name, it.strict_name].contains(&name));
    let script = script.ok_or(NoSuchModel)?;
    let is_strict = name == script.strict_name;
    if is_strict && planted.is_some() {
        return Err(NoSuchModel);
    }
    Ok(search(name, Ownership { script, is_strict, size, planted }, threads))
}

struct Ownership {
    script: &'static Script,
    is_strict: bool,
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
        let world = match self.is_strict {
            true => World::strict_for_script(self.script.setup),
            false => World::new(self.script.setup, self.planted),
        };
        vec![State::new(world, 0)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let (timing, choice) = match self.script.choices.get(state.chosen) {
            _ if state.world.audit.broken().is_some() => return,
            Some(next) => *next,
            None if state.chosen > self.script.choices.len() => return,
            None => (Timing::AtRest, &[Action::Heal][..]),
        };
        // Only in the strict world does `virsh migrate` have steps. The next choice can come between any two.
        let has_virsh = state.world.names().any(|host| state.world.is_moved_by_virsh(host));
        let timing = if has_virsh && timing == Timing::AtOnce { Timing::AnyStep } else { timing };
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
        let apply = if self.is_strict { World::apply_strictly } else { World::apply };
        if !apply(&mut world, action) {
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
        let mut properties = vec![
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
        ];
        if self.is_strict {
            properties
                .extend([always!(Rule::NoOutdatedStart), always!(Rule::FollowsSpecification)]);
        }
        properties
    }
}
