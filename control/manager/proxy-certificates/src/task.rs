//! The loop that makes plans and obeys them.
//!
//! It owns a task for each order or withdrawal, and one for the survey. All of them may be dropped
//! at any `await`: what the next leader needs to know is in the records before it is acted on.
use crate::{
    Cluster, Inputs, MINUTE, Record, Records, authority,
    needs::{self, Known, Need, Needs},
    order, pem,
    plan::{self, Own, Situation, Step},
    proofs,
    records::{self, AUTHORITY_KEY, Issuer, Stored},
    retry::Setback,
    store::{Store, now},
    survey::{self, Schedule},
};
use shoal_common::boxed;
use shoal_routes::KeyedChain;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    task::{AbortHandle, Id, JoinError, JoinSet},
};

/// The longest sleep. The clock may jump, and an import adds records without a word.
const LONGEST_SLEEP: i64 = MINUTE;
/// Time between two checks whether the clock was set.
const CLOCK_CHECK: Duration = Duration::from_secs(5);
/// Most writes by one plan, so that new inputs do not wait for thousands of them. So many fit
/// into one proposal to the store.
const MAX_WRITES: usize = 200;

/// Gets and renews certificates for as long as it is polled. It may be dropped at any moment;
/// another call with the same records goes on where it was.
#[boxed]
pub async fn run(cluster: Arc<dyn Cluster>, mut inputs: watch::Receiver<Arc<Inputs>>) {
    let mut keeper = Keeper {
        store: Arc::new(Store::new(cluster)),
        records: Parsed::default(),
        own: Parsed::default(),
        inputs: Arc::default(),
        needs: Needs::new(),
        imports: Vec::new(),
        tasks: JoinSet::new(),
        running: BTreeMap::new(),
        surveys: JoinSet::new(),
        schedule: Schedule::default(),
        last_turn: 0,
    };
    let mut has_sender = true;
    loop {
        let present = Arc::clone(&inputs.borrow_and_update());
        let pause = keeper.turn(present).await;
        tokio::select! {
            changed = inputs.changed(), if has_sender => has_sender = changed.is_ok(),
            Some(ended) = keeper.tasks.join_next_with_id() => keeper.ended(ended).await,
            Some(found) = keeper.surveys.join_next() => keeper.schedule.note(found.unwrap_or_default()),
            () = tokio::time::sleep(pause) => {}
            () = clock_leaves(keeper.last_turn) => {}
        }
    }
}

/// Whether more lies between two times than a sleep can explain.
fn is_jump(before: i64, now: i64) -> bool {
    (now - before).abs() > 2 * LONGEST_SLEEP
}

/// Returns when the clock has jumped away from this time.
async fn clock_leaves(time: i64) {
    while !is_jump(time, now()) {
        shoal_common::tick(CLOCK_CHECK).await;
    }
}

/// What was read from records or secrets. Only those that change are read again.
struct Parsed<T>(BTreeMap<String, (Arc<Record>, T)>);

impl<T> Default for Parsed<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> Parsed<T> {
    fn refresh(&mut self, all: &Records, read: impl Fn(&str, &[u8]) -> T) {
        self.0.retain(|key, (old, _)| {
            all.get(key).is_some_and(|new| Arc::ptr_eq(old, new) || old == new)
        });
        for (key, bytes) in all {
            if !self.0.contains_key(key) {
                self.0.insert(key.clone(), (Arc::clone(bytes), read(key, bytes)));
            }
        }
    }

    fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.0.iter().map(|(key, (_, parsed))| (key.as_str(), parsed))
    }
}

struct Keeper {
    store: Arc<Store>,
    records: Parsed<Option<Stored>>,
    own: Parsed<Own>,
    inputs: Arc<Inputs>,
    needs: Needs,
    /// The keys of the imported records from which the needs were made.
    imports: Vec<String>,
    tasks: JoinSet<()>,
    /// By the key of the record; for an order, with its need.
    running: BTreeMap<String, (AbortHandle, Option<Arc<Need>>)>,
    surveys: JoinSet<survey::Found>,
    schedule: Schedule,
    last_turn: i64,
}

impl Keeper {
    /// Makes a plan and obeys it. Returns the time until the next.
    async fn turn(&mut self, inputs: Arc<Inputs>) -> Duration {
        let now = now();
        if is_jump(std::mem::replace(&mut self.last_turn, now), now) {
            self.schedule = Schedule::default();
            redate_root(&self.store, now).await;
        }
        self.records.refresh(&self.store.cluster.records(), |_, bytes| Stored::read(bytes));
        self.own.refresh(&inputs.own, |name, bytes| {
            (records::secret_key(name), pem::read(bytes).map_err(|error| error.to_string()))
        });
        let known: Known<'_> =
            self.records.iter().filter_map(|(key, stored)| Some((key, stored.as_ref()?))).collect();
        let imports = known.iter().filter(|(_, s)| s.managed().is_some_and(|m| m.is_imported));
        let imports: Vec<_> = imports.map(|(key, _)| (*key).to_owned()).collect();
        if !Arc::ptr_eq(&inputs, &self.inputs) || imports != self.imports {
            self.needs = needs::needs(&inputs, &known);
            self.schedule.follow(&self.needs, &self.inputs, &inputs);
            (self.inputs, self.imports) = (inputs, imports);
        }
        let running = self.running.iter().map(|(key, (_, need))| (key.as_str(), need.as_deref()));
        let situation = Situation {
            known: &known,
            needs: &self.needs,
            own: self.own.iter().collect(),
            running: running.collect(),
            now,
        };
        let plan = plan::plan(&situation);
        if self.surveys.is_empty() {
            let checks = self.schedule.take_due(&situation);
            if !checks.is_empty() {
                let (store, inputs) = (Arc::clone(&self.store), Arc::clone(&self.inputs));
                self.surveys.spawn(async move { survey::run(&store, &inputs, checks).await });
            }
        }

        let (mut steps, others): (Vec<_>, Vec<_>) = plan.steps.into_iter().partition(is_write);
        let pause = plan.wake.map_or(LONGEST_SLEEP, |wake| LONGEST_SLEEP.min(wake - now));
        let pause = if steps.is_empty() { pause.unsigned_abs() } else { 0 };
        steps.truncate(MAX_WRITES);
        steps.extend(others);
        self.obey(steps).await;
        Duration::from_secs(pause)
    }

    async fn obey(&mut self, steps: Vec<Step>) {
        let (store, mut failed) = (Arc::clone(&self.store), Vec::new());
        let signs = steps.iter().any(|step| matches!(step, Step::Sign(_)));
        let root = if signs { Some(root(&store).await) } else { None };
        let mut batch = store.batch().await;
        for step in steps {
            let store = Arc::clone(&store);
            match step {
                Step::Copy(key, copy) => batch.put(&key, Some(&Stored::Secret(copy))),
                Step::Forget(key) => batch.put(&key, None),
                Step::Abandon(key) => batch.change(&key, |r| r.unwanted_since = Some(now())),
                Step::Rewind(key) => batch.change(&key, |record| record.rewind(now())),
                Step::Adopt(need) => batch.change(&need.key, |record| plan::adopt(record, &need)),
                Step::Sign(need) => {
                    let root = root.clone().expect("it was read for this step");
                    let previous = store.managed(&need.key).and_then(|record| record.certificate);
                    match root.and_then(|root| {
                        authority::sign(&root, &need.names, previous.as_ref(), now())
                    }) {
                        Ok(new) => batch.change_for(&need, |r| r.renew(new, Issuer::Own, now())),
                        Err(error) => failed.push((need, error)),
                    }
                    // Signing takes time.
                    tokio::task::yield_now().await;
                }
                Step::Order(need) => {
                    let (ordered, inputs) = (Arc::clone(&need), Arc::clone(&self.inputs));
                    let task = async move { order::run(&store, &ordered, &inputs).await };
                    self.running
                        .insert(need.key.clone(), (self.tasks.spawn(boxed(task)), Some(need)));
                }
                Step::Withdraw(key) => {
                    let of = key.clone();
                    let task = async move { proofs::withdraw(&store, &of).await };
                    self.running.insert(key, (self.tasks.spawn(boxed(task)), None));
                }
                Step::Cancel(key) => {
                    // During a batch the task has no write under way, which could land after one of
                    // the next task.
                    self.running.get(&key).inspect(|(task, _)| task.abort());
                }
            }
        }
        batch.write().await;
        for (need, error) in failed {
            order::fail(&store, &need, &error.into(), None).await;
        }
    }

    async fn ended(&mut self, ended: Result<(Id, ()), JoinError>) {
        let id = ended.as_ref().map_or_else(JoinError::id, |(id, ())| *id);
        let found = self.running.extract_if(.., |_, (task, _)| task.id() == id).next();
        // Without a note in the record the same task would start again at once.
        if let (Some((key, (_, need))), Err(error)) = (found, ended)
            && error.is_panic()
        {
            self.store.change(&key, |record| record.order = None).await;
            if let Some(need) = need {
                order::fail(&self.store, &need, &Setback::Refused(error.to_string()), None).await;
            }
        }
    }
}

fn is_write(step: &Step) -> bool {
    !matches!(step, Step::Order(_) | Step::Withdraw(_) | Step::Cancel(_))
}

async fn redate_root(store: &Store, now: i64) {
    let Some(Stored::Authority(root)) = store.get(AUTHORITY_KEY) else { return };
    match authority::redated(&root, now) {
        Ok(None) => {}
        Ok(Some(root)) => {
            tracing::warn!(
                "the proxy's root certificate is not valid by this clock, and gets new dates"
            );
            store.put(AUTHORITY_KEY, Some(&Stored::Authority(root))).await;
        }
        Err(error) => {
            tracing::warn!(%error, "cannot check the dates of the proxy's root certificate")
        }
    }
}

/// The root of the own CA, which is stored before it signs anything.
async fn root(store: &Store) -> Result<KeyedChain, String> {
    if let Some(Stored::Authority(root)) = store.get(AUTHORITY_KEY) {
        return Ok(root);
    }
    let root = authority::create(now()).map_err(|e| format!("cannot make a CA: {e}"))?;
    store.put(AUTHORITY_KEY, Some(&Stored::Authority(root.clone()))).await;
    Ok(root)
}
