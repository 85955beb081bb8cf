//! Executes a parsed template.
use crate::{
    Fault, MAX_FORMAT_STEPS, MAX_STEPS, MAX_WORK,
    buffer::{Buffer, Full},
    context::{Context, Part, Sources},
    format::{self, Labels},
    functions::{Function, bytes},
    parser::{Base, Branch, Command, Node, Operand, Pipeline},
    quoted,
    value::Value,
};
use serde_json::Value as Json;
use zeroize::Zeroizing;

/// What a template reads.
#[derive(Clone, Copy)]
pub(super) enum Data<'a> {
    /// A task or a log, with the sources of a secret or config.
    Task(&'a Context, Option<&'a Sources<'a>>),
    /// An answer of the API. It may lack fields that other answers have.
    Json(&'a Json),
    /// An object in a list, which has all its fields.
    Row(&'a Json, Labels<'a>),
}

/// One expansion.
pub(super) struct Machine<'a> {
    data: Data<'a>,
    /// The value of `$`.
    root: Value<'a>,
    /// Whether errors quote nothing, because a secret has been read, or the template is one.
    pub(super) quiet: bool,
    out: Buffer,
    most: usize,
    variables: Vec<(&'a str, Value<'a>)>,
    steps: usize,
    work: usize,
}

/// Result of a list of nodes.
enum Flow {
    On,
    Break,
    Continue,
}

impl<'a> Machine<'a> {
    /// Writes at most this number of bytes.
    pub(super) fn new(data: Data<'a>, most: usize) -> Machine<'a> {
        Machine {
            data,
            root: match data {
                Data::Task(context, _) => Value::Part(context, Part::root(context)),
                Data::Json(json) | Data::Row(json, _) => Value::of_json(json),
            },
            quiet: matches!(data, Data::Task(_, Some(sources)) if sources.secret),
            out: Buffer::new(most),
            most,
            variables: vec![],
            steps: 0,
            work: 0,
        }
    }

    /// Whether the template is one of the command line.
    pub(super) fn is_format(&self) -> bool {
        !matches!(self.data, Data::Task(..))
    }

    pub(super) fn sources(&self) -> Option<&'a Sources<'a>> {
        match self.data {
            Data::Task(_, sources) => sources,
            Data::Json(_) | Data::Row(..) => None,
        }
    }

    pub(super) fn run(mut self, nodes: &'a [Node<'a>]) -> Result<Zeroizing<Vec<u8>>, Fault> {
        self.walk(&self.root.clone(), nodes)?;
        Ok(self.out.done())
    }

    fn walk(&mut self, dot: &Value<'a>, nodes: &'a [Node<'a>]) -> Result<Flow, Fault> {
        for node in nodes {
            match node {
                Node::Text(text) => {
                    let written = self.out.push(text);
                    self.fits(0, written)?;
                }
                Node::Action(pipeline) => {
                    let value = self.pipeline(dot, pipeline)?;
                    if pipeline.sets.is_empty() {
                        let written = match value {
                            Value::Nil if self.is_format() => self.out.text("<no value>"),
                            value => value.write(&mut self.out),
                        };
                        self.fits(pipeline.at, written)?;
                    } else {
                        self.set(pipeline, 0, value);
                    }
                }
                Node::If(branch) | Node::With(branch) => {
                    let with = matches!(node, Node::With(_));
                    match self.branch(dot, branch, with)? {
                        Flow::On => {}
                        flow => return Ok(flow),
                    }
                }
                Node::Range(branch) => match self.range(dot, branch)? {
                    Flow::On => {}
                    flow => return Ok(flow),
                },
                Node::Break => return Ok(Flow::Break),
                Node::Continue => return Ok(Flow::Continue),
            }
        }
        Ok(Flow::On)
    }

    fn fits(&self, at: usize, written: Result<(), Full>) -> Result<(), Fault> {
        written
            .map_err(|Full| Fault::new(at, format!("it expands to more than {} bytes", self.most)))
    }

    fn branch(
        &mut self,
        dot: &Value<'a>,
        branch: &'a Branch<'a>,
        with: bool,
    ) -> Result<Flow, Fault> {
        let before = self.variables.len();
        let value = self.pipeline(dot, &branch.pipeline)?;
        self.set(&branch.pipeline, 0, value.clone());
        let flow = match value.truth() {
            true if with => self.walk(&value, &branch.then),
            true => self.walk(dot, &branch.then),
            false => self.walk(dot, &branch.otherwise),
        };
        self.variables.truncate(before);
        flow
    }

    fn range(&mut self, dot: &Value<'a>, branch: &'a Branch<'a>) -> Result<Flow, Fault> {
        let at = branch.pipeline.at;
        let before = self.variables.len();
        let value = self.pipeline(dot, &branch.pipeline)?;
        // The iterator never holds all elements at once.
        let mut turns: Box<dyn Iterator<Item = (Value<'a>, Value<'a>)> + 'a> = match value {
            Value::List(list) => {
                let items = (0..list.len()).map(move |n| list[n].clone());
                Box::new((0..).map(Value::Int).zip(items))
            }
            Value::Labels(_) | Value::Object(_) => {
                Box::new(value.entries().map(|(key, value)| (Value::lent(key.as_bytes()), value)))
            }
            Value::Int(n) if branch.pipeline.sets.len() < 2 => {
                Box::new((0..n).map(|n| (Value::Int(n), Value::Int(n))))
            }
            Value::Nil => Box::new(std::iter::empty()),
            other => {
                let kind = other.kind();
                return Err(Fault::new(
                    at,
                    format!("range can't iterate over a value of type {kind}"),
                ));
            }
        };
        let mut none = true;
        for (key, value) in &mut turns {
            none = false;
            self.step(at)?;
            match branch.pipeline.sets.len() {
                0 => {}
                1 => self.set(&branch.pipeline, 0, value.clone()),
                _ => {
                    self.set(&branch.pipeline, 0, key);
                    self.set(&branch.pipeline, 1, value.clone());
                }
            }
            let flow = self.walk(&value, &branch.then);
            self.variables.truncate(before);
            match flow? {
                Flow::Break => break,
                Flow::On | Flow::Continue => {}
            }
        }
        if none {
            return self.walk(dot, &branch.otherwise);
        }
        Ok(Flow::On)
    }

    /// Sets variable number `n` of a pipeline, if the pipeline sets that many.
    fn set(&mut self, pipeline: &Pipeline<'a>, n: usize, value: Value<'a>) {
        let Some(name) = pipeline.sets.get(n) else { return };
        let known = self.variables.iter().rposition(|(known, _)| known == name);
        match known.filter(|_| !pipeline.declares) {
            Some(at) => self.variables[at].1 = value,
            None => self.variables.push((name, value)),
        }
    }

    fn pipeline(
        &mut self,
        dot: &Value<'a>,
        pipeline: &'a Pipeline<'a>,
    ) -> Result<Value<'a>, Fault> {
        let mut last = None;
        for command in &pipeline.commands {
            last = Some(self.command(dot, command, last)?);
        }
        Ok(last.unwrap_or(Value::Nil))
    }

    fn command(
        &mut self,
        dot: &Value<'a>,
        command: &'a Command<'a>,
        last: Option<Value<'a>>,
    ) -> Result<Value<'a>, Fault> {
        self.step(command.at)?;
        let Command { at, head, arguments } = command;
        if let (Data::Row(_, labels), Base::Dot, ["Label"]) = (self.data, &head.base, &*head.fields)
            && arguments.len() + usize::from(last.is_some()) == 1
        {
            let name = match last {
                Some(name) => name,
                None => self.operand(dot, &arguments[0])?,
            };
            let name = bytes(&name).map_err(|reason| Fault::new(*at, reason))?;
            return Ok(Value::own(labels.get(&String::from_utf8_lossy(name)).into_bytes().into()));
        }
        match &head.base {
            Base::Function(function) if head.fields.is_empty() => {
                self.call(dot, *at, *function, arguments, last)
            }
            _ if !arguments.is_empty() || last.is_some() => {
                Err(Fault::new(*at, "can't give an argument to what is not a function"))
            }
            Base::Literal(Value::Nil) => Err(Fault::new(*at, "nil is not a command")),
            _ => self.operand(dot, head),
        }
    }

    fn operand(&mut self, dot: &Value<'a>, operand: &'a Operand<'a>) -> Result<Value<'a>, Fault> {
        let mut value = match &operand.base {
            Base::Dot => dot.clone(),
            Base::Variable("") => self.root.clone(),
            Base::Variable(name) => {
                let known = self.variables.iter().rfind(|(known, _)| known == name);
                known.map_or(Value::Nil, |(_, value)| value.clone())
            }
            Base::Literal(value) => value.clone(),
            Base::Function(function) => {
                self.step(operand.at)?;
                self.call(dot, operand.at, *function, &[], None)?
            }
            Base::Group(pipeline) => self.pipeline(dot, pipeline)?,
        };
        for name in &operand.fields {
            value = match self.is_format() {
                true => self.json_field(operand, &value, name)?,
                false => self.field(operand.at, &value, name)?,
            };
        }
        Ok(value)
    }

    fn field(&self, at: usize, of: &Value<'a>, name: &str) -> Result<Value<'a>, Fault> {
        let shown = || quoted(name.as_bytes(), self.quiet);
        match of {
            Value::Part(context, part) => part.field(context, name).ok_or_else(|| {
                let (part, shown, names) = (part.type_name(), shown(), part.names().join(", "));
                Fault::new(at, format!("{part} has no field {shown}; it has {names}"))
            }),
            Value::Labels(labels) => match labels.get(name) {
                Some(value) => Ok(Value::lent(value.as_bytes())),
                None => Err(Fault::new(at, format!("map has no entry for key {}", shown()))),
            },
            other => {
                let kind = other.kind();
                Err(Fault::new(at, format!("can't evaluate field {} in type {kind}", shown())))
            }
        }
    }

    fn json_field(
        &self,
        operand: &Operand<'a>,
        of: &Value<'a>,
        name: &str,
    ) -> Result<Value<'a>, Fault> {
        let is_row = |object| matches!(self.data, Data::Row(Json::Object(row), _) if std::ptr::eq(row, object));
        let reason = match *of {
            Value::Object(object) => match format::field(object, name) {
                Some(value) => return Ok(value),
                None if is_row(object) => format!("can't evaluate field {name}"),
                None => return Ok(Value::Nil),
            },
            Value::Nil => format!("nil pointer evaluating .{name}"),
            _ => format!("can't evaluate field {name} in type {}", of.kind()),
        };
        let path = operand.fields.join(".");
        Err(Fault::new(operand.at, format!("executing \"\" at <.{path}>: {reason}")))
    }

    fn call(
        &mut self,
        dot: &Value<'a>,
        at: usize,
        function: Function,
        arguments: &'a [Operand<'a>],
        last: Option<Value<'a>>,
    ) -> Result<Value<'a>, Fault> {
        if let Function::And | Function::Or = function {
            // The first argument that decides; later ones are not evaluated.
            let decides = function == Function::Or;
            let mut value = None;
            for argument in arguments {
                let next = self.operand(dot, argument)?;
                if next.truth() == decides {
                    return Ok(next);
                }
                value = Some(next);
            }
            return last.or(value).ok_or_else(|| {
                Fault::new(at, format!("{}: at least one argument is needed", function.name()))
            });
        }
        let mut values = Vec::with_capacity(arguments.len() + 1);
        for argument in arguments {
            values.push(self.operand(dot, argument)?);
        }
        values.extend(last);
        function
            .call(self, &values)
            .map_err(|reason| Fault::new(at, format!("{}: {reason}", function.name())))
    }

    fn step(&mut self, at: usize) -> Result<(), Fault> {
        self.steps += 1;
        let most = if self.is_format() { MAX_FORMAT_STEPS } else { MAX_STEPS };
        match self.steps > most {
            true => Err(Fault::new(at, format!("it takes more than {most} steps"))),
            false => Ok(()),
        }
    }

    /// Counts the bytes that a function reads and writes.
    pub(super) fn work(&mut self, bytes: usize) -> Result<(), String> {
        self.work = self.work.saturating_add(bytes);
        match self.work > MAX_WORK {
            true => Err(format!("more than {MAX_WORK} bytes would be processed")),
            false => Ok(()),
        }
    }

    /// A buffer for a function's result.
    pub(super) fn buffer(&self) -> Buffer {
        Buffer::new(self.most)
    }

    /// The result of a function.
    pub(super) fn made(
        &mut self,
        buffer: Buffer,
        written: Result<(), Full>,
    ) -> Result<Value<'a>, String> {
        written.map_err(|Full| format!("it makes more than {} bytes", self.most))?;
        self.work(buffer.len())?;
        Ok(Value::own(buffer.done()))
    }
}
