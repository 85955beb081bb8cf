//! Checks privileges: seccomp, credentials, SELinux.
use super::{Verdict, check, container::of, unsupported};
use shoal_model::docker;
use shoal_options::{Host, seccomp};
use std::collections::BTreeSet;

pub(super) fn privileges(asked: &docker::TaskSpecContainerSpecPrivileges) -> Verdict {
    let credentials = asked.credential_spec.clone().unwrap_or_default();
    unsupported(credentials != Default::default(), "ContainerSpec.Privileges.CredentialSpec")?;
    let mut context = asked.se_linux_context.clone().unwrap_or_default();
    // Containers have no labels, whether SELinux is disabled for them or not. If it is, Docker
    // ignores the other fields, too.
    if context.disable.take() == Some(true) {
        context = Default::default();
    }
    unsupported(context != Default::default(), "ContainerSpec.Privileges.SELinuxContext")?;
    let Some(filter) = &asked.seccomp else { return Ok(()) };
    let profile = filter.profile.as_deref().unwrap_or_default();
    use docker::TaskSpecContainerSpecPrivilegesSeccompModeEnum as Mode;
    if filter.mode != Some(Mode::CUSTOM) {
        let text = "ContainerSpec.Privileges.Seccomp: a profile is for the mode custom only";
        return check(profile.is_empty(), text);
    }
    // Capabilities and host do not matter here: the whole profile is parsed.
    let verdict = seccomp(profile, &BTreeSet::new(), &Host::default());
    of("Privileges.Seccomp: ", verdict.map(drop))
}

/// Checks the labels for devices and privileges.
pub(super) fn labels(template: &docker::TaskSpec) -> Verdict {
    let asked = shoal_model::Privileges::of(template).map_err(crate::error::invalid)?;
    shoal_container_spec::give_privileges(&asked, &[], &mut Default::default())
        .map_err(crate::error::invalid)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn verdict_of(asked: Value) -> Result<(), String> {
        privileges(&serde_json::from_value(asked).unwrap()).map_err(|refusal| refusal.message)
    }

    #[test]
    fn filters_are_read_and_what_is_for_others_is_refused_by_name() {
        // {"defaultAction":"SCMP_ACT_ALLOW"}
        let profile = "eyJkZWZhdWx0QWN0aW9uIjoiU0NNUF9BQ1RfQUxMT1cifQ==";
        let seccomp = |mode: &str, profile: &str| {
            verdict_of(json!({ "Seccomp": { "Mode": mode, "Profile": profile } }))
        };
        assert_eq!(seccomp("custom", profile), Ok(()));
        assert_eq!(verdict_of(json!({ "CredentialSpec": {}, "NoNewPrivileges": false })), Ok(()));
        assert!(seccomp("default", profile).unwrap_err().contains("for the mode custom only"));
        assert!(seccomp("custom", "").unwrap_err().contains("the seccomp profile is not valid"));
        let disabled = json!({ "SELinuxContext": { "Disable": true, "Type": "t" } });
        assert_eq!(verdict_of(disabled), Ok(()));
        let context = verdict_of(json!({ "SELinuxContext": { "Type": "t" } })).unwrap_err();
        assert!(context.contains("Privileges.SELinuxContext is not supported"), "{context}");
        let credentials = verdict_of(json!({ "CredentialSpec": { "File": "x" } })).unwrap_err();
        assert!(credentials.contains("Privileges.CredentialSpec is not supported"));
    }
}
