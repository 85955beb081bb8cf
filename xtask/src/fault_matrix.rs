//! Runs the fault matrix. It takes longer than any suite and needs the whole machine, so it has no
//! line in `xtask/suites.txt` and runs after the other tests.

use crate::{
    machine,
    suites::Item,
    tally::Tally,
    test::{self, Environment},
    test_programs::TestProgram,
    test_runs,
};
use anyhow::Context as _;

/// The name of the test program, and of its test that is the matrix.
pub(crate) const NAME: &str = "fault_matrix";

/// The faults to run, separated by commas. Without names, all of them run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Faults<'a>(&'a str);

impl<'a> Faults<'a> {
    pub(crate) const ALL: Self = Self("");

    /// Reads a filter such as `fault_matrix` or `fault_matrix::loss,partition`. No other filter
    /// selects the matrix, so that a short word does not start it by accident.
    pub(crate) fn of_filter(filter: &'a str) -> Option<Self> {
        match filter.strip_prefix(NAME)? {
            "" => Some(Self::ALL),
            rest => rest.strip_prefix("::").map(Self),
        }
    }
}

/// Returns what stands for the matrix when needs are looked up.
pub(crate) fn item() -> Item {
    Item::ClusterTest { program: NAME.to_owned(), test: NAME.to_owned() }
}

/// Runs these faults as one test, and shows each row as soon as it is known.
pub(crate) fn run(
    faults: Faults<'_>,
    programs: &[TestProgram],
    environment: &Environment,
    tally: &mut Tally,
) -> anyhow::Result<()> {
    let program = programs.iter().find(|program| program.multi_node && program.target == NAME);
    let program = program.context("cargo has not built the fault matrix")?;
    let mut environment = environment.clone();
    environment.push(("SHOAL_FAULTS", faults.0.to_owned()));
    let mut command = machine::for_tests(&machine::runner(), &environment)?;
    command.current_dir(&program.directory).arg(&program.executable);
    command.args(["--ignored", "--nocapture", "--exact", NAME]);
    test::heading("fault matrix");
    test_runs::stream(&mut command, NAME, tally)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_whole_name_selects_the_matrix() {
        assert_eq!(Faults::of_filter("fault_matrix"), Some(Faults::ALL));
        assert_eq!(Faults::of_filter("fault_matrix::loss,qdisc"), Some(Faults("loss,qdisc")));
        assert_eq!(Faults::of_filter("fault"), None);
        assert_eq!(Faults::of_filter("fault_matrix_of"), None);
    }
}
