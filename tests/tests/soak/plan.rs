//! The rounds of a run. They follow from the seed alone.

use crate::{
    Options, actions, faults,
    world::{NODES, World},
};
use anyhow::ensure;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use std::{ops::Range, thread, time::Duration};

const ACTIONS_PER_ROUND: usize = 3;
/// Without a fault no request may fail, and a single one excuses little.
const FAULTS_PER_ROUND: [usize; 5] = [0, 1, 1, 2, 3];

/// An action or a fault, with its name. A fault has healed when its function returns.
pub(crate) type Step = (&'static str, fn(&World, &mut Dice) -> anyhow::Result<()>);

/// The random choices of one step.
pub(crate) struct Dice(StdRng);

impl Dice {
    pub(crate) fn number(&mut self) -> u32 {
        self.0.random()
    }

    /// There must be a choice.
    pub(crate) fn pick<T: Clone>(&mut self, among: &[T]) -> T {
        among[self.number() as usize % among.len()].clone()
    }

    pub(crate) fn node(&mut self) -> usize {
        self.0.random_range(0..NODES)
    }

    pub(crate) fn node_but(&mut self, not: usize) -> usize {
        (not + self.0.random_range(1..NODES)) % NODES
    }

    pub(crate) fn sleep(&mut self, seconds: Range<f64>) {
        thread::sleep(Duration::from_secs_f64(self.0.random_range(seconds)));
    }

    /// Lets a fault last: a moment, until a node counts as down, or until its tasks are replaced.
    pub(crate) fn last(&mut self) {
        let seconds = self.pick(&[0.2..3.0, 3.0..12.0, 16.0..24.0]);
        self.sleep(seconds);
    }
}

/// The actions follow each other, while all faults happen side by side.
pub(crate) struct Round {
    pub(crate) actions: Vec<(Step, Dice)>,
    pub(crate) faults: Vec<(Step, Dice)>,
}

/// Gives every card once before any comes again, so that a short run has many kinds.
struct Deck<T> {
    all: Vec<T>,
    left: Vec<T>,
}

impl<T: Clone> Deck<T> {
    fn of(all: impl IntoIterator<Item = T>) -> Self {
        Self { all: all.into_iter().collect(), left: Vec::new() }
    }

    fn draw(&mut self, random: &mut StdRng) -> Option<T> {
        if self.left.is_empty() {
            self.left.clone_from(&self.all);
            self.left.shuffle(random);
        }
        self.left.pop()
    }
}

pub(crate) struct Plan {
    random: StdRng,
    actions: Deck<Step>,
    faults: Deck<Step>,
    counts: Deck<usize>,
}

impl Plan {
    pub(crate) fn new(options: &Options) -> anyhow::Result<Self> {
        let known = Vec::from_iter(actions::ALL.iter().chain(faults::ALL).map(|step| step.0));
        for name in options.only.iter().chain(&options.without) {
            ensure!(known.contains(&name.as_str()), "{name} is none of {}", known.join(", "));
        }
        let is_chosen = |step: &Step| {
            let is_in = |names: &[String]| names.iter().any(|name| name == step.0);
            (options.only.is_empty() || is_in(&options.only)) && !is_in(&options.without)
        };
        Ok(Self {
            random: StdRng::seed_from_u64(options.seed),
            actions: Deck::of(actions::ALL.iter().copied().filter(is_chosen)),
            faults: Deck::of(faults::ALL.iter().copied().filter(is_chosen)),
            counts: Deck::of(FAULTS_PER_ROUND),
        })
    }

    pub(crate) fn round(&mut self) -> Round {
        let random = &mut self.random;
        let count = self.counts.draw(random).unwrap_or_default();
        let mut draw = |deck: &mut Deck<Step>, count: usize| {
            let mut steps = Vec::new();
            for _ in 0..count {
                let dice = Dice(StdRng::seed_from_u64(random.random()));
                steps.extend(deck.draw(random).map(|step| (step, dice)));
            }
            steps
        };
        Round {
            actions: draw(&mut self.actions, ACTIONS_PER_ROUND),
            faults: draw(&mut self.faults, count),
        }
    }
}

#[test]
fn a_seed_decides_the_rounds_and_ten_of_them_have_every_step() {
    use clap::Parser as _;
    let steps = |seed: &str| {
        let mut plan = Plan::new(&Options::parse_from(["--seed", seed])).unwrap();
        let rounds = Vec::from_iter((0..10).map(|_| plan.round()));
        let steps =
            rounds.into_iter().flat_map(|round| round.actions.into_iter().chain(round.faults));
        Vec::from_iter(steps.map(|(step, mut dice)| (step.0, dice.number())))
    };
    assert_eq!(steps("1"), steps("1"));
    assert_ne!(steps("1"), steps("2"));
    for (name, _) in actions::ALL.iter().chain(faults::ALL) {
        assert!(steps("1").iter().any(|step| step.0 == *name), "{name}");
    }
}
