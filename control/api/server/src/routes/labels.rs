//! Checks the labels of what clients create and update.
use crate::error::ApiError;
use axum::{http::HeaderValue, response::Response};
use shoal_labels::{Labels, Place, Problem, admit, check};
use shoal_model::{admit_labels, borrowed_labels, docker};
use shoal_routes::label_warnings;

/// Refuses a new guard without effect, and returns the warnings. `before` has the stored problems.
pub(super) fn checked(
    place: Place,
    labels: &Labels<'_>,
    before: &[Problem],
) -> Result<Vec<String>, ApiError> {
    let problems = admit(check(place, labels), before).map_err(|e| ApiError::bad(e.to_string()))?;
    Ok(label_warnings(&problems, labels))
}

/// The same for a service. The leader checks it again, as the manager that is asked may be older.
pub(super) fn of_service(
    spec: &docker::ServiceSpec,
    present: Option<&docker::ServiceSpec>,
) -> Result<Vec<String>, ApiError> {
    let problems = admit_labels(spec, present).map_err(|e| ApiError::bad(e.to_string()))?;
    Ok(label_warnings(&problems, &borrowed_labels(spec.labels.as_ref())))
}

/// Adds warnings as headers, for responses in which Docker's API has no field that clients print.
pub(super) fn warned(mut response: Response, warnings: &[String]) -> Response {
    for value in warnings.iter().filter_map(|text| HeaderValue::from_bytes(text.as_bytes()).ok()) {
        response.headers_mut().append("shoal-warning", value);
    }
    response
}
