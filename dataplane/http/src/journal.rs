//! The outcomes that one worker has counted for the node's judge. Each server holds its own page, so a
//! request looks nothing up and takes no lock.
use crate::worker::Worker;
use shoal_judge::{Outcomes, Report};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

#[derive(Default)]
pub(crate) struct Journal {
    /// The pages that have counts.
    written: RefCell<Vec<Rc<Page>>>,
    /// Whether the daemon has not asked since the last sweep.
    is_stale: Cell<bool>,
}

/// The outcomes of one port of a task.
pub(crate) struct Page {
    task: String,
    port: u16,
    /// `None` while the page is not in [`Journal::written`].
    outcomes: RefCell<Option<Outcomes>>,
    /// Measured on the latest connection to the task.
    pub(crate) round_trip: Cell<Duration>,
}

impl Journal {
    /// The counts since the last call.
    pub(crate) fn take(&self) -> Vec<Report> {
        self.is_stale.set(false);
        let reports = self.written.take().into_iter().filter_map(|page| {
            let outcomes = page.outcomes.take()?;
            Some(Report { task: page.task.clone(), port: page.port, outcomes })
        });
        reports.collect()
    }

    /// Drops counts that no daemon collects. They would mislead the next judge, and keep the pages of
    /// stopped tasks alive.
    pub(crate) fn sweep(&self) {
        if self.is_stale.replace(!self.written.borrow().is_empty()) {
            self.take();
        }
    }
}

impl Page {
    pub(crate) fn new(task: &str, port: u16) -> Rc<Page> {
        Rc::new(Page {
            task: task.to_owned(),
            port,
            outcomes: RefCell::default(),
            round_trip: Cell::default(),
        })
    }

    pub(crate) fn write(self: &Rc<Page>, worker: &Worker, count: impl FnOnce(&mut Outcomes)) {
        let mut outcomes = self.outcomes.borrow_mut();
        count(outcomes.get_or_insert_with(|| {
            worker.journal.written.borrow_mut().push(self.clone());
            worker.shared.has_outcomes.store(true, Relaxed);
            Outcomes::default()
        }));
    }
}
