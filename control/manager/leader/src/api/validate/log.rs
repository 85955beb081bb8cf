//! Checks log drivers.
use super::Verdict;
use crate::error::invalid;
use shoal_container_spec::service_log;
use shoal_model::docker;
use shoal_template::{LogContext, expand_tag};

/// Checks a log driver with all its options.
pub(super) fn driver(driver: &docker::TaskSpecLogDriver) -> Verdict {
    let refuse = |reason: String| invalid(format!("TaskTemplate.LogDriver: {reason}"));
    let config = service_log(driver).map_err(|e| refuse(e.to_string()))?;
    // The tag's template is checked by expanding it for an example container.
    let example = LogContext { id: "0".repeat(64), ..LogContext::default() };
    let tag = config.tag.unwrap_or_default();
    expand_tag(&tag, example).map(drop).map_err(|e| refuse(e.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn verdict_of(name: &str, option: &str, value: &str) -> Result<(), String> {
        let asked = json!({ "Name": name, "Options": { option: value } });
        driver(&serde_json::from_value(asked).unwrap()).map_err(|refusal| refusal.message)
    }

    #[test]
    fn options_are_checked_when_the_service_is_made() {
        assert_eq!(verdict_of("json-file", "tag", "{{.ImageName}}/{{.Name}}"), Ok(()));
        assert_eq!(verdict_of("syslog", "syslog-address", "udp://192.0.2.1"), Ok(()));
        assert_eq!(verdict_of("gelf", "gelf-address", "udp://192.0.2.1:12201"), Ok(()));
        assert_eq!(verdict_of("fluentd", "fluentd-address", "192.0.2.1:24224"), Ok(()));
        assert_eq!(verdict_of("none", "max-size", "1m"), Ok(()));
        for (name, option, value, reason) in [
            ("splunk", "tag", "x", "log driver \"splunk\" is not supported"),
            ("gelf", "gelf-address", "logs:12201", "endpoint needs to be TCP or UDP"),
            ("json-file", "max-size", "big", "max-size=big"),
            ("json-file", "tag", "{{.Nothing}}", "the log option tag"),
            ("json-file", "colour", "red", "unknown log opt 'colour'"),
        ] {
            let error = verdict_of(name, option, value).unwrap_err();
            assert!(error.contains(reason), "{name}: {error}");
        }
    }
}
