//! Tables in the layout of Go's `tabwriter` with Docker's settings: columns at least 10 wide, 3
//! blanks between them, no padding after the last.
use crate::error::CliResult;
use serde_json::{Map, Value};
use shoal_template::{Format, Labels};
use std::fmt::Write;

/// Minimum width of a column in lists.
const MIN_WIDTH: usize = 10;
const PADDING: usize = 3;

/// A list of objects: columns with headings, and names for `--format`.
#[derive(Debug)]
pub(crate) struct Table {
    /// Names for `--format`. Those after the headings' belong to cells that only a template shows.
    fields: Vec<&'static str>,
    rows: Vec<Vec<String>>,
    hidden: Vec<Vec<String>>,
    /// Labels of the rows' objects, for templates. Empty in lists of objects without labels.
    labels: Vec<Value>,
    /// Names whose cells are `true` or `false` for a template, and not texts.
    booleans: &'static [&'static str],
    min_width: usize,
}

impl Table {
    pub(crate) fn new(heading: &[&str]) -> Table {
        Table::of_rows(vec![heading.iter().map(|h| (*h).to_owned()).collect()])
    }

    fn of_rows(rows: Vec<Vec<String>>) -> Table {
        let (fields, hidden, labels) = (Vec::new(), Vec::new(), Vec::new());
        Table { fields, rows, hidden, labels, booleans: &[], min_width: MIN_WIDTH }
    }

    /// A table whose columns have names for templates. `further` are the names of more cells.
    pub(crate) fn of(columns: &[(&str, &'static str)], further: &[&'static str]) -> Table {
        let headings: Vec<&str> = columns.iter().map(|(heading, _)| *heading).collect();
        let fields = columns.iter().map(|(_, field)| *field).chain(further.iter().copied());
        Table { fields: fields.collect(), ..Table::new(&headings) }
    }

    /// Makes the cells of these names boolean for templates, as `{{if .Current}}` needs.
    pub(crate) fn with_booleans(self, booleans: &'static [&'static str]) -> Table {
        Table { booleans, ..self }
    }

    pub(crate) fn with_min_width(self, min_width: usize) -> Table {
        Table { min_width, ..self }
    }

    /// Adds a row with a cell for each column and each further name.
    pub(crate) fn row(&mut self, mut cells: Vec<String>) {
        // Control characters in names or commands must not move the terminal's cursor.
        for cell in cells.iter_mut().filter(|cell| cell.contains(char::is_control)) {
            *cell = cell.escape_debug().to_string();
        }
        let shown = self.rows[0].len();
        debug_assert_eq!(cells.len(), shown.max(self.fields.len()));
        self.hidden.push(cells.split_off(shown));
        self.rows.push(cells);
    }

    /// Adds a row for an object with labels, which templates have as `.Label NAME`.
    pub(crate) fn row_with_labels(&mut self, cells: Vec<String>, labels: &Value) {
        self.row(cells);
        self.labels.push(labels.clone());
    }

    pub(crate) fn print(&self) {
        print!("{}", self.render());
    }

    pub(crate) fn print_as(&self, format: Option<&str>) -> CliResult<()> {
        print!("{}", self.render_as(format)?);
        Ok(())
    }

    /// The table as `--format` says: `table`, `json`, a template, or `table` and a template.
    pub(crate) fn render_as(&self, format: Option<&str>) -> CliResult<String> {
        let template = match format.map(str::trim) {
            None | Some("" | "table") => return Ok(self.render()),
            Some("json") => "{{json .}}",
            Some(format) => format,
        };
        let in_columns = template.strip_prefix("table ").map(str::trim_start);
        // A shell passes these as they are typed.
        let text = in_columns.unwrap_or(template).replace("\\t", "\t").replace("\\n", "\n");
        let template = Format::parse(&text)?;
        let mut lines = Vec::new();
        if in_columns.is_some() {
            let headings = template.render_row(&self.headings(), Labels::Heading);
            lines.push(headings?);
        }
        for (at, object) in self.objects().enumerate() {
            let labels = Labels::Of(self.labels.get(at).unwrap_or(&Value::Null));
            lines.push(template.render_row(&object, labels)?);
        }
        if in_columns.is_none() {
            return Ok(lines.iter().map(|line| format!("{line}\n")).collect());
        }
        let rows = lines.iter().map(|line| line.split('\t').map(str::to_owned).collect()).collect();
        Ok(Table::of_rows(rows).render())
    }

    /// The rows as templates see them.
    pub(crate) fn objects(&self) -> impl Iterator<Item = Value> {
        self.rows.iter().skip(1).zip(&self.hidden).map(move |(cells, hidden)| {
            let cells = self.fields.iter().zip(cells.iter().chain(hidden));
            let object: Map<String, Value> =
                cells.map(|(name, cell)| ((*name).to_owned(), self.value(name, cell))).collect();
            object.into()
        })
    }

    /// A cell as templates see it.
    fn value(&self, name: &str, cell: &str) -> Value {
        match self.booleans.contains(&name) {
            true => (cell == "true").into(),
            false => cell.into(),
        }
    }

    /// The heading of each name.
    fn headings(&self) -> Value {
        let named = |(at, name): (usize, &&str)| {
            let heading = self.rows[0].get(at).cloned();
            ((*name).to_owned(), heading.unwrap_or_else(|| spaced(name)).into())
        };
        self.fields.iter().enumerate().map(named).collect::<Map<String, Value>>().into()
    }

    pub(crate) fn render(&self) -> String {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            let widest = self
                .rows
                .iter()
                .filter_map(|r| Some(r.get(column)?.chars().count()))
                .max()
                .unwrap_or(0);
            self.min_width.max(widest + PADDING)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let mut out = String::new();
        for row in &self.rows {
            for (i, cell) in row.iter().enumerate() {
                let width = if i + 1 == columns { 0 } else { widths[i] };
                // Writing to a String cannot fail.
                let _ = write!(out, "{cell:<width$}");
            }
            out.push('\n');
        }
        out
    }
}

/// `CreatedAt` → `CREATED AT`.
fn spaced(name: &str) -> String {
    let mut out = String::new();
    for c in name.chars() {
        if c.is_uppercase() && out.ends_with(|last: char| last.is_lowercase()) {
            out.push(' ');
        }
        out.push(c);
    }
    out.to_uppercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_go_makes_them() {
        let mut table = Table::new(&["ID", "NAME", "PORTS"]);
        table.row(vec!["abcdefghijkl".into(), "web".into(), "".into()]);
        table.row(vec!["x".into(), "a-longer-name".into(), "*:80->80/tcp".into()]);
        assert_eq!(
            table.render(),
            "ID             NAME            PORTS\n\
             abcdefghijkl   web             \n\
             x              a-longer-name   *:80->80/tcp\n"
        );
    }

    #[test]
    fn control_characters_are_escaped() {
        let mut table = Table::new(&["NAME"]);
        table.row(vec!["a\x1b[2Jb\nc".into()]);
        assert_eq!(table.render(), "NAME\na\\u{1b}[2Jb\\nc\n");
    }
}
