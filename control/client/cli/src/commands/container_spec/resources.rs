//! Limits and the restart policy, for `run`, `create` and `update`.
use super::Parsed;
use crate::args::ResourceFlags;
use shoal_model::docker;

/// The part of a container's configuration that can be changed while it runs.
pub(crate) fn resources(flags: &ResourceFlags) -> Parsed<docker::HostConfig> {
    Ok(docker::HostConfig {
        blkio_weight: flags.blkio_weight,
        cpu_period: flags.cpu_period,
        cpu_quota: flags.cpu_quota,
        cpu_realtime_period: flags.cpu_rt_period,
        cpu_realtime_runtime: flags.cpu_rt_runtime,
        cpu_shares: flags.cpu_shares,
        cpuset_cpus: flags.cpuset_cpus.clone(),
        cpuset_mems: flags.cpuset_mems.clone(),
        memory: flags.memory,
        memory_reservation: flags.memory_reservation,
        memory_swap: flags.memory_swap,
        nano_cpus: flags.cpus,
        pids_limit: flags.pids_limit,
        restart_policy: flags.restart.as_deref().map(restart_policy).transpose()?,
        ..Default::default()
    })
}

/// `no`, `always`, `unless-stopped`, `on-failure` or `on-failure:5`.
fn restart_policy(text: &str) -> Parsed<docker::RestartPolicy> {
    let (name, count) = text.split_once(':').unwrap_or((text, ""));
    if name.is_empty() && text.contains(':') {
        let reason = "no policy provided before colon";
        return Err(format!("invalid restart policy format: {reason}"));
    }
    let count = match count {
        "" => None,
        count => Some(count.parse().map_err(|_| {
            "invalid restart policy format: maximum retry count must be an integer".to_owned()
        })?),
    };
    let name = name.parse().map_err(|_| {
        format!(
            "invalid restart policy: unknown policy '{name}'; use one of 'no', 'always', \
             'on-failure', or 'unless-stopped'"
        )
    })?;
    Ok(docker::RestartPolicy { name: Some(name), maximum_retry_count: count })
}

#[cfg(test)]
mod tests {
    use super::*;
    use docker::RestartPolicyNameEnum as Name;

    #[test]
    fn a_restart_policy_may_have_a_number_of_attempts() {
        let parsed = |text| restart_policy(text).map(|p| (p.name.unwrap(), p.maximum_retry_count));
        assert_eq!(parsed("always"), Ok((Name::ALWAYS, None)));
        assert_eq!(parsed("on-failure:5"), Ok((Name::ON_FAILURE, Some(5))));
        for (text, words) in [
            (":5", "no policy provided"),
            ("on-failure:many", "must be an integer"),
            ("sometimes", "unknown policy 'sometimes'"),
        ] {
            let refusal = parsed(text).unwrap_err();
            assert!(refusal.contains(words), "{text}: {refusal}");
        }
    }
}
