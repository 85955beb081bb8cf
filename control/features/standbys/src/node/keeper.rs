//! The standby's work on one copy, in `volumes/.standby/PAIR/`. One thread at a time has it.
use super::{
    link::{self, Link, Received, Word, unexpected, wait},
    salvages::Salvages,
};
use parking_lot::Mutex;
use shoal_common::spawn_blocking;
use shoal_containers::Runtime;
use shoal_decisions::standby::is_replaced;
use shoal_mirror::{Digests, Replica, check_room, inventory};
use shoal_model::{
    Timestamp,
    standby::{ContentId, Duty, PairId, Policy, Round, StandbyCopy},
};
use shoal_volume_copies::{INVENTORY_PART, Member, refused};
use shoal_volumes::Volumes;
use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

/// Pause after a failure. It doubles up to the maximum, since each attempt reads both copies whole and
/// may freeze the task, but not while the writer is merely out of reach.
const RETRY: Duration = Duration::from_secs(2);
const MAX_RETRY: Duration = Duration::from_secs(300);
/// A writer that is out of reach for less than this is no error, as when its daemon restarts.
const PATIENCE: Duration = Duration::from_secs(20);

/// What is done with a copy.
#[derive(Clone, PartialEq)]
pub(super) enum Purpose {
    Follow(Source),
    /// With the generation of each volume.
    Install(BTreeMap<String, u64>),
    Retire,
    Discard,
}

#[derive(Clone, PartialEq)]
pub(super) struct Source {
    writer: String,
    addr: Option<SocketAddr>,
    volumes: Vec<String>,
    /// New labels may remove the cause of a failure, so they begin another attempt.
    policy: Policy,
}

impl Source {
    pub(super) fn of(Duty { pair, peer }: &Duty) -> Source {
        Source {
            writer: pair.writer.clone(),
            addr: *peer,
            volumes: pair.volumes.clone(),
            policy: pair.policy,
        }
    }
}

#[derive(Default)]
pub(super) struct Keeper {
    purpose: Option<Purpose>,
    ended: CancellationToken,
    turn: Arc<Mutex<()>>,
    progress: Arc<Mutex<StandbyCopy>>,
}

impl Keeper {
    /// Starts a thread for this purpose, unless it is the present one.
    pub(super) fn pursue(
        &mut self,
        purpose: Purpose,
        id: PairId,
        runtime: &Runtime,
        member: &Arc<dyn Member>,
    ) {
        if self.purpose.replace(purpose.clone()).as_ref() == Some(&purpose) {
            return;
        }
        std::mem::take(&mut self.ended).cancel();
        self.progress = Arc::default();
        let (ended, progress, turn) =
            (self.ended.clone(), Arc::clone(&self.progress), Arc::clone(&self.turn));
        let work =
            Work { id, runtime: runtime.clone(), member: Arc::clone(member), ended, progress };
        spawn_blocking(move || {
            let _span = tracing::debug_span!("standby_keep", pair = id).entered();
            let _turn = turn.lock();
            work.run(&purpose);
        });
    }

    /// Whether its purpose lasts as long as a duty.
    pub(super) fn is_lasting(&self) -> bool {
        matches!(self.purpose, Some(Purpose::Follow(_) | Purpose::Install(_)))
    }

    /// Ends such a purpose. Returns whether no thread is left.
    pub(super) fn end(&mut self) -> bool {
        if self.is_lasting() {
            self.ended.cancel();
            self.purpose = None;
        }
        Arc::strong_count(&self.turn) == 1
    }

    pub(super) fn progress(&self) -> StandbyCopy {
        self.progress.lock().clone()
    }
}

fn directory(runtime: &Runtime, id: PairId) -> PathBuf {
    runtime.volumes().standby_directory().join(id.to_string())
}

pub(super) fn last_round(runtime: &Runtime, id: PairId) -> Option<Round> {
    serde_json::from_slice(&Replica::note(&directory(runtime, id))?).ok()
}

fn unwritable(error: io::Error) -> Status {
    refused(format!("the standby cannot write its copy: {error}"))
}

struct Work {
    id: PairId,
    runtime: Runtime,
    member: Arc<dyn Member>,
    ended: CancellationToken,
    progress: Arc<Mutex<StandbyCopy>>,
}

impl Work {
    fn run(&self, purpose: &Purpose) {
        let (mut pause, mut failing_since, mut last) = (RETRY, Instant::now(), None);
        let mut salvages = Salvages::default();
        while !self.ended.is_cancelled() {
            let attempt = match purpose {
                Purpose::Follow(source) => self.follow(source, &mut salvages),
                Purpose::Install(generations) => self.install(generations),
                Purpose::Retire => self.retire(),
                Purpose::Discard => self.discard(),
            };
            let Err(status) = attempt else { return };
            tracing::debug!(reason = status.message(), "an attempt ended");
            let round = last_round(&self.runtime, self.id);
            if std::mem::replace(&mut last, round) != last {
                (pause, failing_since) = (RETRY, Instant::now());
            }
            let is_lasting = status.code() == Code::FailedPrecondition;
            if is_lasting {
                // The disk may be full, or a salvaged block damaged.
                salvages.clear();
            }
            if (is_lasting || failing_since.elapsed() > PATIENCE) && !self.ended.is_cancelled() {
                let error = shoal_common::shortened(status.message());
                if std::mem::replace(&mut self.progress.lock().error, error.clone()) != error {
                    tracing::warn!(pair = self.id, error, "an operation on a standby copy failed");
                }
            }
            let backs_off = is_lasting && matches!(purpose, Purpose::Follow(_));
            pause = if backs_off { MAX_RETRY.min(pause * 2) } else { RETRY };
            // An error is the end that the loop looks for.
            let _ = wait(&self.ended, async {
                sleep(pause).await;
                Ok(())
            });
        }
    }

    /// Copies are numbered, so that no name from another node becomes a path.
    fn copy(&self, index: usize) -> PathBuf {
        directory(&self.runtime, self.id).join(index.to_string())
    }

    fn replica(&self, count: usize) -> Replica {
        let contents = (0..count).map(|index| Volumes::standby_content(&self.copy(index)));
        Replica::new(directory(&self.runtime, self.id), contents.collect())
    }

    fn follow(&self, source: &Source, salvages: &mut Salvages) -> Result<(), Status> {
        let mut link = wait(&self.ended, async {
            let certificate = self.member.certificate();
            let writer = link::connect(
                self.member.dialer(),
                certificate.as_deref(),
                &source.writer,
                source.addr,
                shoal_identity::Traffic::Bulk,
            )
            .await?;
            Link::open(writer, self.id, self.ended.clone()).await
        })?;
        let replica = self.replica(source.volumes.len());
        let digests = self.resume(&mut link, &replica, &source.volumes, salvages)?;
        loop {
            let received = receive(&mut link, &replica, &digests, source, salvages);
            if received.as_ref().is_err_and(|status| status.code() != Code::FailedPrecondition) {
                // The next connection salvages the incomplete round.
                return received;
            }
            // After a lasting failure this frees the room of the incomplete round.
            received.and(replica.settle().map_err(unwritable))?;
            self.progress.lock().error.clear();
            tracing::debug!(volumes = ?source.volumes, "applied a sync");
            link.say(&Word::Applied)?;
        }
    }

    /// Tells the writer what the copies have.
    fn resume(
        &self,
        link: &mut Link,
        replica: &Replica,
        names: &[String],
        salvages: &mut Salvages,
    ) -> Result<Vec<Digests>, Status> {
        let all = match link.receive()? {
            Received::Word(Word::Volumes(all)) if all.len() == names.len() => all,
            _ => return Err(unexpected()),
        };
        self.check_note()?;
        let present: Option<Vec<ContentId>> = all.iter().map(|one| one.content).collect();
        if let Some(present) = present
            && last_round(&self.runtime, self.id).is_some_and(|round| is_replaced(&round, &present))
        {
            tracing::debug!(
                pair = self.id,
                "the writer has other content; keeping the former copy"
            );
            self.retire()?;
        }
        fs::create_dir_all(directory(&self.runtime, self.id)).map_err(unwritable)?;
        salvages.collect(replica, &directory(&self.runtime, self.id), &all);
        let settled = replica.settle().or_else(|error| match error.kind() {
            io::ErrorKind::StorageFull => Err(error),
            // Only the writer, which has just answered, can mend a round that cannot be applied.
            _ => replica.abandon(),
        });
        settled.map_err(unwritable)?;
        let go_on = || wait(&self.ended, async { Ok(()) }).map_err(io::Error::other);
        for (index, (name, one)) in names.iter().zip(&all).enumerate() {
            let content = Volumes::standby_content(&self.copy(index));
            if !content.exists() {
                replica.abandon().map_err(unwritable)?;
            }
            self.runtime
                .volumes()
                .make_standby(name, &self.copy(index), one.labels.clone())
                .map_err(refused)?;
            check_room(&content, one.size).map_err(unwritable)?;
            let listed = inventory(&content, &one.digests, &go_on).map_err(unwritable)?;
            listed
                .chunks(INVENTORY_PART)
                .try_for_each(|part| link.send_data(index, part.to_vec()))?;
            salvages.announce(index, link)?;
            link.say(&Word::End)?;
        }
        Ok(all.into_iter().map(|one| one.digests).collect())
    }

    /// The volumes of the last complete round, once that is applied.
    fn settled(&self) -> Result<Vec<String>, Status> {
        let Some(round) = last_round(&self.runtime, self.id) else { return Ok(Vec::new()) };
        self.replica(round.volumes.len()).settle().map_err(unwritable)?;
        let copies = (0..round.volumes.len()).map(|index| self.copy(index));
        for copy in copies.filter(|copy| copy.exists()) {
            Volumes::number_standby(&copy, round.sequence);
        }
        Ok(round.volumes)
    }

    fn install(&self, generations: &BTreeMap<String, u64>) -> Result<(), Status> {
        if !self.settled()?.iter().eq(generations.keys()) {
            return Err(refused("the standby has no complete copy"));
        }
        for (index, (name, generation)) in generations.iter().enumerate() {
            self.runtime
                .volumes()
                .install_standby(name, &self.copy(index), *generation)
                .map_err(refused)?;
        }
        *self.progress.lock() = StandbyCopy { installed: true, ..StandbyCopy::default() };
        Ok(())
    }

    fn retire(&self) -> Result<(), Status> {
        let Some(round) = last_round(&self.runtime, self.id) else { return self.discard() };
        let moment = SystemTime::UNIX_EPOCH + round.time.since(Timestamp(0));
        for (index, name) in
            self.settled()?.iter().enumerate().filter(|it| self.copy(it.0).exists())
        {
            let kept = self
                .runtime
                .volumes()
                .keep_standby(name, moment, &self.copy(index))
                .map_err(refused)?;
            tracing::warn!(
                name,
                kept,
                "a standby copy may be the last one of its data, and is kept"
            );
        }
        self.discard()
    }

    /// Without its note nobody can tell whether the copy is the newest.
    fn check_note(&self) -> Result<(), Status> {
        let directory = directory(&self.runtime, self.id);
        if last_round(&self.runtime, self.id).is_none() && Replica::may_have_round(&directory) {
            return Err(refused(format!(
                "the standby cannot read the time of its copy in {}, and keeps it: save or delete that directory",
                directory.display()
            )));
        }
        Ok(())
    }

    fn discard(&self) -> Result<(), Status> {
        self.check_note()?;
        let directory = Some(directory(&self.runtime, self.id)).filter(|it| it.exists());
        directory.map_or(Ok(()), |it| self.runtime.volumes().discard_standby(&it).map_err(refused))
    }
}

fn receive(
    link: &mut Link,
    replica: &Replica,
    digests: &[Digests],
    source: &Source,
    salvages: &mut Salvages,
) -> Result<(), Status> {
    let mut intake = replica.begin(digests).map_err(unwritable)?;
    let round = loop {
        match link.receive()? {
            Received::Data(volume, batch) => {
                let batch = salvages.restore(volume, batch).map_err(unwritable)?;
                intake.push(volume, &batch).map_err(unwritable)?;
            }
            Received::Word(Word::End) => intake.end_pass().map_err(unwritable)?,
            Received::Word(Word::Commit(round)) => break round,
            Received::Word(_) => return Err(unexpected()),
        }
    };
    // Applying the round needs their room.
    salvages.clear();
    // A writer whose clock is ahead must not make the copy look younger than it is.
    let time = round.time.min(Timestamp::from(SystemTime::now()));
    if round.contents.len().max(round.sizes.len()) > source.volumes.len() {
        return Err(unexpected());
    }
    let round =
        Round { time, writer: source.writer.clone(), volumes: source.volumes.clone(), ..round };
    intake.commit(&serde_json::to_vec(&round).map_err(refused)?).map_err(unwritable)
}
