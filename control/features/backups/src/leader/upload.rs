//! The progress of the snapshot that is being written, for the list of backups.
use parking_lot::Mutex;
use shoal_common::transfers::{Amount, Meter};
use shoal_model::backups::BackupOverview;
use std::time::Instant;

pub(super) struct Upload {
    series: String,
    meter: Mutex<Meter>,
}

impl Upload {
    pub(super) fn new(series: &str) -> Upload {
        Upload { series: series.to_owned(), meter: Mutex::default() }
    }

    pub(super) fn record(&self, amount: Amount) {
        self.meter.lock().record(amount, Instant::now());
    }

    pub(super) fn show_in(&self, overview: &mut BackupOverview) {
        if let Some(status) = overview.series.iter_mut().find(|status| status.name == self.series) {
            status.transfer = Some(self.meter.lock().read(Instant::now()));
        }
    }
}
