//! Families with a series for each task or service of the cluster. The library allocates some twenty times for
//! a series, so these are written as text at once. The text is the same as the library's.
use prometheus::{Registry, TextEncoder, core::Collector};
use std::{collections::BTreeMap, fmt::Write as _};

/// The text of families by their names.
#[derive(Default)]
pub(super) struct Written(BTreeMap<String, String>);

impl Written {
    /// Writes the series of a family that has none of its own. Each has the values of its labels in the order
    /// of their names, and they come in the order of these values.
    pub(super) fn add<'a, const N: usize>(
        &mut self,
        family: &dyn Collector,
        series: impl Iterator<Item = ([&'a str; N], u64)>,
    ) {
        let mut series = series.peekable();
        if series.peek().is_none() {
            return;
        }
        let description = family.desc().remove(0);
        let (name, help) = (&description.fq_name, &description.help);
        let kind = format!("{:?}", family.collect().remove(0).get_field_type()).to_lowercase();
        let mut labels = description.variable_labels.clone();
        labels.sort();
        let mut text = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        for (values, number) in series {
            text.push_str(name);
            for (at, (label, value)) in labels.iter().zip(values).enumerate() {
                text.push(if at == 0 { '{' } else { ',' });
                text.push_str(label);
                text.push_str("=\"");
                push_escaped(&mut text, value);
                text.push('"');
            }
            // Writing to a String cannot fail.
            let _ = writeln!(text, "}} {number}");
        }
        self.0.insert(name.clone(), text);
    }

    /// These families and those of the registry, in the order of their names.
    pub(super) fn with(mut self, registry: &Registry) -> prometheus::Result<String> {
        for family in registry.gather() {
            let name = family.name().to_owned();
            self.0.insert(name, TextEncoder::new().encode_to_string(&[family])?);
        }
        Ok(Vec::from_iter(self.0.into_values()).concat())
    }
}

fn push_escaped(text: &mut String, value: &str) {
    if value.bytes().any(|byte| matches!(byte, b'\\' | b'\n' | b'"')) {
        text.push_str(&value.replace('\\', "\\\\").replace('\n', "\\n").replace('"', "\\\""));
    } else {
        text.push_str(value);
    }
}
