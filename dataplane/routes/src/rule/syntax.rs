//! The grammar that rules and constraints share: calls with strings, `!`, `&&`, `||`, parentheses.
use std::fmt;

/// Bytes of a rule, enough for some 400 hosts. A longer one is refused.
pub(crate) const MAX_BYTES: usize = 16 * 1024;
/// Parentheses and negations within each other. A deeper rule is refused.
pub(crate) const MAX_DEPTH: usize = 32;

/// A condition over tests of type `T`.
#[derive(Clone, Debug)]
pub(crate) enum Tree<T> {
    Leaf(T),
    Not(Box<Tree<T>>),
    All(Vec<Tree<T>>),
    Any(Vec<Tree<T>>),
}

/// A matcher as it is written.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub name: String,
    /// Never empty.
    pub arguments: Vec<String>,
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}(`{}`)", self.name, self.arguments.join("`, `"))
    }
}

impl<T: fmt::Display> fmt::Display for Tree<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = |parts: &[Self]| parts.iter().map(Self::to_string).collect::<Vec<_>>();
        match self {
            Self::Leaf(leaf) => leaf.fmt(f),
            Self::Not(inner) => write!(f, "!{inner}"),
            Self::All(parts) => write!(f, "({})", each(parts).join(" && ")),
            Self::Any(parts) => write!(f, "({})", each(parts).join(" || ")),
        }
    }
}

impl<T> Tree<T> {
    pub(crate) fn holds(&self, test: &impl Fn(&T) -> bool) -> bool {
        match self {
            Self::Leaf(leaf) => test(leaf),
            Self::Not(inner) => !inner.holds(test),
            Self::All(parts) => parts.iter().all(|part| part.holds(test)),
            Self::Any(parts) => parts.iter().any(|part| part.holds(test)),
        }
    }

    /// The leaves from left to right, each with whether it is negated.
    pub(crate) fn leaves(&self) -> Vec<(&T, bool)> {
        match self {
            Self::Leaf(leaf) => vec![(leaf, false)],
            Self::Not(inner) => {
                inner.leaves().into_iter().map(|(leaf, not)| (leaf, !not)).collect()
            }
            Self::All(parts) | Self::Any(parts) => parts.iter().flat_map(Self::leaves).collect(),
        }
    }

    /// Replaces each leaf by a tree.
    pub(crate) fn expand<U>(
        &self,
        with: &impl Fn(&T) -> Result<Tree<U>, String>,
    ) -> Result<Tree<U>, String> {
        let each = |parts: &[Self]| parts.iter().map(|p| p.expand(with)).collect::<Result<_, _>>();
        match self {
            Self::Leaf(leaf) => with(leaf),
            Self::Not(inner) => Ok(Tree::Not(Box::new(inner.expand(with)?))),
            Self::All(parts) => each(parts).map(Tree::All),
            Self::Any(parts) => each(parts).map(Tree::Any),
        }
    }

    /// Joins the parts, unless there is only one.
    pub(crate) fn joined(mut parts: Vec<Self>, join: fn(Vec<Self>) -> Self) -> Self {
        if parts.len() == 1 { parts.remove(0) } else { join(parts) }
    }
}

/// Reads an expression.
pub(crate) fn parse(text: &str) -> Result<Tree<Call>, String> {
    if text.len() > MAX_BYTES {
        return Err(format!("it is longer than {MAX_BYTES} bytes"));
    }
    let mut reader = Reader { rest: text };
    let tree = reader.any(0)?;
    if reader.rest.trim().is_empty() { Ok(tree) } else { Err(reader.expected("&& or ||")) }
}

struct Reader<'a> {
    rest: &'a str,
}

impl Reader<'_> {
    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn expected(&self, what: &str) -> String {
        match self.rest.trim_start().chars().take(20).collect::<String>() {
            next if next.is_empty() => format!("expected {what} at its end"),
            next => format!("expected {what} before {next:?}"),
        }
    }

    fn any(&mut self, depth: usize) -> Result<Tree<Call>, String> {
        let mut alternatives = Vec::new();
        loop {
            let mut parts = vec![self.single(depth)?];
            while self.eat("&&") {
                parts.push(self.single(depth)?);
            }
            alternatives.push(Tree::joined(parts, Tree::All));
            if !self.eat("||") {
                return Ok(Tree::joined(alternatives, Tree::Any));
            }
        }
    }

    fn single(&mut self, depth: usize) -> Result<Tree<Call>, String> {
        if depth > MAX_DEPTH {
            return Err(format!("it is nested more than {MAX_DEPTH} times"));
        }
        if self.eat("!") {
            return Ok(Tree::Not(Box::new(self.single(depth + 1)?)));
        }
        if self.eat("(") {
            let inner = self.any(depth + 1)?;
            return if self.eat(")") { Ok(inner) } else { Err(self.expected(")")) };
        }
        let length = self.rest.bytes().take_while(u8::is_ascii_alphabetic).count();
        let (name, rest) = self.rest.split_at(length);
        if name.is_empty() || !rest.trim_start().starts_with('(') {
            return Err(self.expected("a matcher such as Host(`shop.example`)"));
        }
        self.rest = &rest.trim_start()[1..];
        let mut arguments = Vec::new();
        loop {
            arguments.push(self.string()?);
            let has_comma = self.eat(",");
            if self.eat(")") {
                return Ok(Tree::Leaf(Call { name: name.to_owned(), arguments }));
            }
            if !has_comma {
                return Err(self.expected("a comma or )"));
            }
        }
    }

    fn string(&mut self) -> Result<String, String> {
        if self.eat("`") {
            let (text, rest) = self.rest.split_once('`').ok_or("a backtick is not closed")?;
            self.rest = rest;
            return Ok(text.to_owned());
        }
        if !self.eat("\"") {
            return Err(self.expected("a string in backticks or double quotes"));
        }
        let (mut text, mut characters) = (String::new(), self.rest.chars());
        loop {
            match characters.next().ok_or("a double quote is not closed")? {
                '"' => break,
                '\\' if characters.as_str().starts_with(['\\', '"']) => {
                    text.extend(characters.next());
                }
                other => text.push(other),
            }
        }
        self.rest = characters.as_str();
        Ok(text)
    }
}
