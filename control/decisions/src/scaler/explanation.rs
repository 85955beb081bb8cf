//! What `service explain` says of scaling.
use super::{REQUEST_HORIZON, Scaled, Scaler};
use shoal_model::{Scaling, Service, State, Timestamp, connections_wait, replicas_of};

impl Scaler {
    /// Sentences on a service's bounds, its load, and what comes next. None if it is not scaled.
    pub fn explain(&self, state: &State, id: &str, now: Timestamp) -> Vec<String> {
        let Some((scaled, service)) = self.services.get(id).zip(state.services.get(id)) else {
            return Vec::new();
        };
        let Scaling { min, max, requests, millicores, .. } = scaled.scaling;
        let mut all = vec![format!("autoscaling sets the replicas, from {min} to {max}")];
        if replicas_of(&service.spec) == 0 && min == 0 {
            let call = if connections_wait(&service.spec) {
                "TCP connection"
            } else {
                "request through a proxy"
            };
            all.push(format!("the service is scaled to zero: the next {call} starts a task"));
            return all;
        }
        all.extend(requests.map(|each| {
            let mean = scaled.requests.mean(now).abs();
            format!("{mean:.1} requests are in progress, and the target for each task is {each}")
        }));
        all.extend(
            millicores.map(|each| {
                format!("the target for each task is {}% of a CPU", each as f64 / 10.0)
            }),
        );
        let need = scaled.need.filter(|_| requests.is_some() || millicores.is_some());
        all.extend(need.map(|need| format!("replicas that this load needs: {need}")));
        all.extend(scaled.outlook(service, now));
        all
    }
}

impl Scaled {
    /// When it gets fewer replicas, or why not.
    fn outlook(&self, service: &Service, now: Timestamp) -> Option<String> {
        let (Scaling { min, down_after, .. }, present) = (self.scaling, replicas_of(&service.spec));
        let held = |cause: &str| Some(format!("the service is not scaled down, because {cause}"));
        if present <= min {
            return None;
        }
        if let Some((_, gap)) = &self.gap {
            return held(&gap.words().0);
        }
        if service.update_status.as_ref().is_some_and(|one| one.in_progress() || one.is_paused()) {
            return held("its update has not finished");
        }
        let Some(need) = self.need else { return held("the load of a task is not known yet") };
        let needed = self.needs.iter().filter(|(_, need)| *need >= present).map(|(at, _)| *at);
        let last = needed.chain(self.used.filter(|_| present == 1)).max();
        let left = last.map(|last| down_after.saturating_sub(now.since(last))).unwrap_or_default();
        let left = left.max(down_after.max(REQUEST_HORIZON).saturating_sub(now.since(self.held)));
        let seconds = left.as_secs();
        match present {
            1 if need <= 1 => {
                let call = if connections_wait(&service.spec) { "connection" } else { "request" };
                Some(format!("without a {call} the service scales to zero in {seconds} s"))
            }
            _ => (need < present)
                .then(|| format!("at this load the service scales down in {seconds} s")),
        }
    }
}
