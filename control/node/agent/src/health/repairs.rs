//! This process's recent repairs, for the node's report.
use shoal_common::repairs::{self, Repaired};
use shoal_model::{NodeHealth, RepairedObject, Timestamp};
use std::time::{Duration, SystemTime};

/// Nodes stop avoiding a recovered task within this time.
const AFTERMATH: Duration = Duration::from_secs(60);
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// The objects that were repaired in the last minutes, the latest first.
pub fn recent_repairs() -> Vec<RepairedObject> {
    let recent = repairs::recent().into_iter().take(NodeHealth::MAX_ENTRIES);
    let reported = recent.map(|repair| {
        let age = repair.at.elapsed();
        let at = Timestamp::from(SystemTime::now() - age);
        // No packet needs a pin or a file.
        let carries_traffic = !matches!(repair.kind, Repaired::Pin | Repaired::File);
        RepairedObject {
            object: repair.object,
            cause: repair.cause,
            times: repair.times,
            // In whole seconds, so that the report does not change with each reading.
            at: Timestamp(at.0 - at.0 % NANOS_PER_SECOND),
            explains_failures: carries_traffic && age < AFTERMATH,
        }
    });
    reported.collect()
}
