//! Enumeration of the random numbers that a program may have drawn.

/// Random numbers for repeated runs of a function. Each run gets another sequence, until all were
/// used.
pub(crate) struct RandomSequences {
    /// The numbers of this run: each with the number of its alternatives.
    drawn: Vec<(u32, u32)>,
    next: usize,
    /// Numbers to try where there are too many alternatives.
    hints: Vec<u32>,
}

/// Maximum number of alternatives that are all tried.
const FEW: u32 = 64;

impl RandomSequences {
    pub(crate) fn new(hints: Vec<u32>) -> RandomSequences {
        RandomSequences { drawn: vec![], next: 0, hints }
    }

    /// A number below `bound`.
    pub(crate) fn draw(&mut self, bound: u32) -> u32 {
        let hinted = bound > FEW && !self.hints.is_empty();
        if self.next == self.drawn.len() {
            let numbers = match hinted {
                true => self.hints.len() as u32,
                false => bound.min(FEW),
            };
            self.drawn.push((0, numbers));
        }
        let (which, _) = self.drawn[self.next];
        self.next += 1;
        if hinted { self.hints[which as usize] } else { which }
    }

    /// Advances to the next sequence; false when there is none.
    pub(crate) fn another(&mut self) -> bool {
        self.next = 0;
        while let Some((which, numbers)) = self.drawn.pop() {
            if which + 1 < numbers {
                self.drawn.push((which + 1, numbers));
                return true;
            }
        }
        false
    }
}

#[test]
fn all_sequences_are_drawn_once() {
    let mut random = RandomSequences::new(vec![7, 9]);
    let mut seen = vec![];
    loop {
        let first = random.draw(2);
        let second = if first == 0 { random.draw(3) } else { random.draw(1_000) };
        seen.push([first, second]);
        if !random.another() {
            break;
        }
    }
    assert_eq!(seen, [[0, 0], [0, 1], [0, 2], [1, 7], [1, 9]]);
}
