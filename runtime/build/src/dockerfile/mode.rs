//! Symbolic modes of `--chmod`, such as `u=rwX,go-w`. Pure.

use std::str::FromStr;

const OPERATORS: [char; 3] = ['+', '-', '='];

/// The default changes nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct ModeChange(Vec<Clause>);

#[derive(Clone, Debug)]
struct Clause {
    /// The bits that it may change.
    mask: u32,
    operator: char,
    letters: String,
}

impl FromStr for ModeChange {
    type Err = String;

    fn from_str(text: &str) -> Result<ModeChange, String> {
        let invalid = || format!("--chmod={text} is not a mode such as 755 or u+x");
        let mut clauses = Vec::new();
        for part in text.split(',') {
            let (users, changes) = part.split_at(part.find(OPERATORS).ok_or_else(invalid)?);
            let mut mask = if users.is_empty() { 0o7777 } else { 0 };
            for user in users.chars() {
                mask |= match user {
                    'u' => 0o4700,
                    'g' => 0o2070,
                    'o' => 0o1007,
                    'a' => 0o7777,
                    _ => return Err(invalid()),
                };
            }
            let operators = changes.chars().filter(|c| OPERATORS.contains(c));
            for (operator, letters) in operators.zip(changes.split(OPERATORS).skip(1)) {
                if !letters.chars().all(|letter| "rwxXstugo".contains(letter)) {
                    return Err(invalid());
                }
                clauses.push(Clause { mask, operator, letters: letters.to_owned() });
            }
        }
        Ok(ModeChange(clauses))
    }
}

impl ModeChange {
    pub(crate) fn apply(&self, mut mode: u32, is_directory: bool) -> u32 {
        for Clause { mask, operator, letters } in &self.0 {
            let bits = letters.chars().map(|letter| match letter {
                'r' => 0o444,
                'w' => 0o222,
                'x' => 0o111,
                'X' if is_directory || mode & 0o111 != 0 => 0o111,
                's' => 0o6000,
                't' => 0o1000,
                'u' => ((mode >> 6) & 7) * 0o111,
                'g' => ((mode >> 3) & 7) * 0o111,
                'o' => (mode & 7) * 0o111,
                _ => 0,
            });
            let bits = bits.fold(0, |all, one| all | one) & mask;
            mode = match operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                _ => (mode & !mask) | bits,
            };
        }
        mode
    }
}
