//! Templates of the command line's `--format`, whose data is JSON.
//!
//! Docker's client has Go's types where JSON has none. So a missing field is null, null counts as
//! an empty list, whole numbers compare with fractions, and `%s`, `%d` and `%q` print any value.
use crate::{
    Fault, MAX_WORK, lexer,
    machine::{Data, Machine},
    parser, position,
    value::Value,
};
use serde_json::Value as Json;

/// A template whose syntax is valid.
#[derive(Debug)]
pub struct Format(String);

/// Why a format cannot be used, in the words of Docker's client.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// Its syntax is invalid.
    #[error("template parsing error: template: :{line}: {reason}")]
    Syntax {
        /// Line, from 1.
        line: usize,
        /// What is wrong.
        reason: String,
    },
    /// It does not fit its data.
    #[error("template: :{line}: {reason}")]
    Data {
        /// Line, from 1.
        line: usize,
        /// What is wrong.
        reason: String,
    },
}

/// What `.Label NAME` is in a list.
#[derive(Clone, Copy, Debug)]
pub enum Labels<'v> {
    /// The value of the object's label.
    Of(&'v Json),
    /// The heading of the column with this label.
    Heading,
}

impl Format {
    /// Checks the syntax of a template.
    ///
    /// # Errors
    ///
    /// If it is invalid.
    pub fn parse(text: &str) -> Result<Format, FormatError> {
        let format = Format(text.to_owned());
        format.nodes()?;
        Ok(format)
    }

    /// Applies the template to a value.
    ///
    /// # Errors
    ///
    /// If the template does not fit the value.
    pub fn render(&self, value: &Json) -> Result<String, FormatError> {
        self.run(Data::Json(value))
    }

    /// Applies the template to an object of a list.
    ///
    /// # Errors
    ///
    /// If the template does not fit the object, or names a field that the object does not have.
    pub fn render_row(&self, row: &Json, labels: Labels<'_>) -> Result<String, FormatError> {
        self.run(Data::Row(row, labels))
    }

    /// The tree borrows from the text, so it is built for each use.
    fn nodes(&self) -> Result<Vec<parser::Node<'_>>, FormatError> {
        let pieces = lexer::pieces(self.0.as_bytes(), false);
        pieces.and_then(|pieces| parser::parse(&pieces, false, false)).map_err(|fault| {
            let (line, reason) = self.line_and_reason(fault);
            FormatError::Syntax { line, reason }
        })
    }

    fn run(&self, data: Data<'_>) -> Result<String, FormatError> {
        let nodes = self.nodes()?;
        let bytes = Machine::new(data, MAX_WORK).run(&nodes).map_err(|fault| {
            let (line, reason) = self.line_and_reason(fault);
            FormatError::Data { line, reason }
        })?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn line_and_reason(&self, fault: Fault) -> (usize, String) {
        (position(self.0.as_bytes(), fault.at).0, fault.in_go.unwrap_or(fault.reason))
    }
}

impl Labels<'_> {
    pub(crate) fn get(self, name: &str) -> String {
        match self {
            Labels::Of(labels) => labels[name].as_str().unwrap_or_default().to_owned(),
            // In Docker `com.example.my-label` has the heading `my label`.
            Labels::Heading => name.rsplit('.').next().unwrap_or_default().replace(['-', '_'], " "),
        }
    }
}

/// The field of an object. Go's names begin with capital letters, and so do most names in JSON, but
/// not all: `.TimeNano` is `timeNano`.
pub(crate) fn field<'a>(
    object: &'a serde_json::Map<String, Json>,
    name: &str,
) -> Option<Value<'a>> {
    let other = || object.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    object.get(name).or_else(|| other().map(|(_, value)| value)).map(Value::of_json)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn rendered(template: &str) -> Result<String, String> {
        let value = json!({
            "ID": "abc", "Count": 3, "On": true, "Nothing": null, "timeNano": 5,
            "Labels": { "b": "2", "a": "1" }, "List": ["x", "y"],
            "Spec": { "Name": "web", "Ports": [{ "Port": 80 }, { "Port": 443 }] },
        });
        Format::parse(template).and_then(|format| format.render(&value)).map_err(|e| e.to_string())
    }

    #[test]
    fn templates_have_the_same_result_as_in_go() {
        for (template, text) in [
            ("{{.ID}}: {{.Spec.Name}}", "abc: web"),
            ("{{json .Labels}}", r#"{"a":"1","b":"2"}"#),
            ("{{.Labels}} {{.List}}", "map[a:1 b:2] [x y]"),
            ("{{.Missing}}", "<no value>"),
            ("{{.TimeNano}}", "5"),
            ("{{range .Count}}{{.}}{{end}}", "012"),
            ("{{range .Spec.Ports}}{{.Port}},{{end}}", "80,443,"),
            ("{{range $k, $v := .Labels}}{{$k}}={{$v}} {{end}}", "a=1 b=2 "),
            ("{{range $i, $p := .List}}{{$i}}{{$p}}{{$.ID}}{{end}}", "0xabc1yabc"),
            (
                "{{if .On}}yes{{else}}no{{end}}{{if not .On}}x{{else if eq .Count 3}}three{{end}}",
                "yesthree",
            ),
            ("{{with .Spec}}{{.Name}}{{end}}{{with .Nothing}}x{{else}}none{{end}}", "webnone"),
            ("{{index .Labels \"a\"}}{{index .List 1}}{{(index .Spec.Ports 0).Port}}", "1y80"),
            ("{{.ID | upper | printf \"%s-%d\"}}", "ABC-%!d(MISSING)"),
            ("{{.ID | upper | printf \"%s-\" | len}}", "4"),
            ("{{join .List \", \"}} {{len .List}} {{title .Spec.Name}}", "x, y 2 Web"),
            ("a {{- 1 -}} b{{/* nothing */}}{{\"}}\"}}", "a1b}}"),
            ("{{$x := .ID}}{{$x}}{{println}}", "abc\n"),
            ("{{if and .On (gt .Count 2)}}both{{end}}{{or .Nothing \"x\"}}", "bothx"),
            ("{{if eq (len .List) .Count}}x{{end}}{{len (index .Spec.Ports 0)}}", "1"),
            ("{{printf \"%-5s|%5.2s|%d%%\" .ID .ID .Count}}", "abc  |   ab|3%"),
            ("{{truncate .ID 2}}{{pad .ID 1 2}}|{{split \"a,b\" \",\"}}", "ab abc  |[a b]"),
        ] {
            assert_eq!(rendered(template).as_deref(), Ok(text), "{template}");
        }
    }

    #[test]
    fn values_of_json_serve_without_gos_types() {
        let value = json!({
            "Ratio": 0, "Limit": u64::MAX, "None": null, "Labels": { "größe": "m" },
            "Ports": [[80, null], { "Port": 443 }],
        });
        for (template, text) in [
            ("{{lt .Ratio 0.5}} {{eq .Ratio 0.0}} {{printf \"%.1f\" .Ratio}}", "true true 0.0"),
            ("{{.Limit}} {{json .Limit}}", "18446744073709551615 18446744073709551615"),
            ("{{len .None}} [{{join .None \",\"}}] {{json .None}}", "0 [] null"),
            ("{{printf \"%3s|%d\" .Ratio .Labels.größe}}", "  0|m"),
            (
                "{{.Ports}} {{json .Ports}}",
                r#"[[80 <nil>] map[Port:443]] [[80,null],{"Port":443}]"#,
            ),
            (
                "{{join (index .Ports 0 | slice) \"-\"}} {{index .Labels \"x\"}}",
                "80-<nil> <no value>",
            ),
        ] {
            let rendered = Format::parse(template).unwrap().render(&value);
            assert_eq!(rendered.unwrap(), text, "{template}");
        }
    }

    #[test]
    fn errors_have_the_line_and_the_words_of_dockers_client() {
        let unclosed = "template parsing error: template: :2: unclosed action";
        assert_eq!(rendered("a\n{{.ID").unwrap_err(), unclosed);
        let field =
            "template: :1: executing \"\" at <.ID.X>: can't evaluate field X in type string";
        assert_eq!(rendered("{{.ID.X}}").unwrap_err(), field);
    }

    #[test]
    fn a_row_of_a_list_has_labels_and_only_its_own_fields() {
        let (row, labels) = (json!({ "ID": "abc" }), json!({ "com.example.my-rack": "r1" }));
        let rendered = |template: &str, labels| {
            Format::parse(template).unwrap().render_row(&row, labels).map_err(|e| e.to_string())
        };
        let template = "{{.ID}} {{.Label \"com.example.my-rack\"}}{{.Label \"none\"}}";
        assert_eq!(rendered(template, Labels::Of(&labels)).as_deref(), Ok("abc r1"));
        assert_eq!(rendered(template, Labels::Heading).as_deref(), Ok("abc my racknone"));
        let refusal = rendered("{{if .ID}}{{.Name}}{{end}}", Labels::Of(&labels)).unwrap_err();
        assert!(refusal.ends_with("at <.Name>: can't evaluate field Name"), "{refusal}");
    }

    #[test]
    fn broken_templates_are_refused_with_a_reason() {
        for (template, words) in [
            ("{{.ID", "unclosed action"),
            ("{{if .On}}", "unexpected EOF"),
            ("{{end}}", "unexpected {{end}}"),
            ("{{nonsense .ID}}", "function \"nonsense\" not defined"),
            ("{{.ID.Name}}", "can't evaluate field Name"),
            ("{{.Nothing.Name}}", "nil pointer"),
            ("{{index .List 7}}", "out of range"),
            ("{{\"open}}", "unterminated"),
            ("{{range .On}}{{end}}", "can't iterate"),
            ("{{$x}}", "undefined variable"),
            ("{{}}", "missing value"),
        ] {
            let refusal = rendered(template).unwrap_err();
            assert!(refusal.contains(words), "{template}: {refusal}");
        }
    }
}
