//! Limits of a container's I/O on single disks.

use shoal_containers::{DiskLimit, DiskMeasure};
use shoal_model::docker::HostConfig;

use crate::error::{StandaloneError, invalid, unsupported};

/// Checks the limits. Docker ignores them in an update; here they are refused.
pub(super) fn check(host: &HostConfig, update: bool) -> Result<(), StandaloneError> {
    for DiskLimit { path, measure, value } in all(host) {
        let path = path.display();
        if update {
            return unsupported(&format!("An update of the I/O limits of {path}"));
        }
        if value < 0 {
            return invalid(format!("invalid rate for device {path}: {value}"));
        }
        if measure == DiskMeasure::Weight && !matches!(value, 0 | 10..=1000) {
            return invalid(format!("invalid weight for device {path}: {value}"));
        }
    }
    Ok(())
}

/// The limits of a container. In Docker's API zero means that there is none.
pub(super) fn limits(host: &HostConfig) -> Vec<DiskLimit> {
    all(host).filter(|limit| limit.value != 0).collect()
}

/// Removes the limits from a request. Returns whether there were any.
pub(super) fn discard(host: &mut HostConfig) -> bool {
    let had = !limits(host).is_empty();
    (host.blkio_device_read_bps, host.blkio_device_write_bps) = (None, None);
    (host.blkio_device_read_iops, host.blkio_device_write_iops) = (None, None);
    host.blkio_weight_device = None;
    had
}

fn all(host: &HostConfig) -> impl Iterator<Item = DiskLimit> {
    let rates = [
        (DiskMeasure::BytesRead, &host.blkio_device_read_bps),
        (DiskMeasure::BytesWritten, &host.blkio_device_write_bps),
        (DiskMeasure::Reads, &host.blkio_device_read_iops),
        (DiskMeasure::Writes, &host.blkio_device_write_iops),
    ];
    let rates = rates.into_iter().flat_map(|(measure, list)| {
        list.iter().flatten().map(move |rate| (measure, &rate.path, rate.rate.unwrap_or(0)))
    });
    let weights = host.blkio_weight_device.iter().flatten().map(|weight| {
        let value = i64::try_from(weight.weight.unwrap_or(0)).unwrap_or(i64::MAX);
        (DiskMeasure::Weight, &weight.path, value)
    });
    rates.chain(weights).map(|(measure, path, value)| DiskLimit {
        path: path.clone().unwrap_or_default().into(),
        measure,
        value,
    })
}
