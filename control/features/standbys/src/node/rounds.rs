//! The writer's side of the rounds. The containers are frozen only for the last pass of each, which
//! goes to a local file, so neither the link nor the standby can keep them waiting.
use super::{
    Standbys,
    link::{Link, Received, Word, lost, unexpected},
    progress::Progress,
};
use shoal_containers::{Held, Runtime, uptime};
use shoal_labels::STANDBY_PAUSE;
use shoal_mirror::{Clones, Pass, Salvaged, Sender, Spool, disk_usage};
use shoal_model::standby::{ContentId, Pair, PairId, Round};
use shoal_volume_copies::{Description, MAX_INVENTORY, content_id, note_round, refused, writers};
use std::{
    collections::BTreeSet,
    io,
    time::{Duration, Instant, SystemTime},
};
use tonic::Status;

/// Passes beside the running containers are repeated until one is this short, so that the last one has
/// little to do, but no more often than this.
const SHORT_PASS: Duration = Duration::from_secs(10);
const MAX_LIVE_PASSES: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Sends rounds until the duty or the link ends. An error goes to the standby, which reports it.
pub(super) fn send(own: &Standbys, id: PairId, link: Link, progress: Progress) {
    let _span = tracing::debug_span!("standby_send", pair = id).entered();
    let mut rounds = Rounds {
        own,
        id,
        link,
        progress,
        senders: Vec::new(),
        salvaged: Vec::new(),
        contents: Vec::new(),
        bytes: 0,
    };
    let Err(status) = rounds.run();
    rounds.progress.clear();
    tracing::debug!(reason = status.message(), "stopped syncing to the standby");
    // The standby may have left.
    let _ = rounds.link.send(Err(status));
}

struct Rounds<'a> {
    own: &'a Standbys,
    id: PairId,
    link: Link,
    progress: Progress,
    senders: Vec<Sender>,
    /// For each volume, until the connection's first round is complete.
    salvaged: Vec<Salvaged>,
    /// What the standby has agreed to follow.
    contents: Vec<ContentId>,
    bytes: u64,
}

fn unreadable(error: io::Error) -> Status {
    error
        .downcast()
        .unwrap_or_else(|error| refused(format!("the writer cannot sync the volume: {error}")))
}

fn writers_of(runtime: &Runtime, pair: &Pair) -> Vec<String> {
    let all = pair.volumes.iter().flat_map(|name| writers(runtime, name));
    Vec::from_iter(BTreeSet::from_iter(all.map(|container| container.id)))
}

impl Rounds<'_> {
    fn pair(&self) -> Result<Pair, Status> {
        let node = self.own.node.lock();
        node.duties().writes.get(&self.id).map(|duty| duty.pair.clone()).ok_or_else(|| lost(()))
    }

    fn run(&mut self) -> Result<std::convert::Infallible, Status> {
        self.resume()?;
        let runtime = &self.own.runtime;
        loop {
            let (began, pair) = (Instant::now(), self.pair()?);
            let mut was_written = !writers_of(runtime, &pair).is_empty();
            self.round(&pair)?;
            self.progress.clear();
            // A task that stops gets a last round, and a new lease needs one as its proof.
            loop {
                self.link.idle(POLL_INTERVAL)?;
                let (now, is_written) = (self.pair()?, !writers_of(runtime, &pair).is_empty());
                if began.elapsed() >= now.policy.interval
                    || now.lease != pair.lease
                    || was_written && !is_written
                {
                    break;
                }
                was_written = is_written;
            }
        }
    }

    /// Learns what the standby has.
    fn resume(&mut self) -> Result<(), Status> {
        let (volumes, names) = (self.own.runtime.volumes(), self.pair()?.volumes);
        let all = names.iter().map(|name| Description::of(volumes, name));
        let all: Vec<Description> = all.collect::<Result<_, _>>()?;
        self.contents = all.iter().filter_map(|one| one.content).collect();
        self.link.say(&Word::Volumes(all.clone()))?;
        for (name, Description { digests, .. }) in names.iter().zip(all) {
            let mut inventory = Vec::new();
            let mut salvaged = Vec::new();
            let mut list = &mut inventory;
            loop {
                match self.link.receive()? {
                    Received::Data(_, part) if list.len() < MAX_INVENTORY => {
                        list.extend_from_slice(&part)
                    }
                    Received::Word(Word::Salvaged) => list = &mut salvaged,
                    Received::Word(Word::End) => break,
                    _ => return Err(unexpected()),
                }
            }
            let content = volumes.content(name).map_err(refused)?;
            self.senders.push(Sender::resume(&content, digests, &inventory).map_err(refused)?);
            self.salvaged.push(Salvaged::new(&salvaged));
        }
        Ok(())
    }

    fn round(&mut self, pair: &Pair) -> Result<(), Status> {
        if pair.volumes.iter().any(|name| self.own.runtime.volumes().mark(name).superseded) {
            return Err(Status::unavailable("the writer's copy is not the current one"));
        }
        self.same_contents(pair)?;
        self.bytes = 0;
        for _ in 0..MAX_LIVE_PASSES {
            let began = Instant::now();
            self.live_pass(pair)?;
            if began.elapsed() < SHORT_PASS {
                break;
            }
        }
        let (round, rests) = loop {
            match self.moment(pair)? {
                Some(taken) => break taken,
                None => self.link.idle(POLL_INTERVAL)?,
            }
        };
        for (volume, (spool, clones)) in rests.into_iter().enumerate() {
            self.pass(volume, |_, send| spool.replay(send))?;
            self.pass(volume, |sender, send| sender.pass_over_clones(clones, send))?;
        }
        let volumes = self.own.runtime.volumes();
        let size = |name: &String| disk_usage(&volumes.content(name).ok()?).ok();
        let sizes = pair.volumes.iter().map(size).collect::<Option<_>>().unwrap_or_default();
        if let Some(first) = pair.volumes.first() {
            note_round(volumes, first, round.time).map_err(unreadable)?;
        }
        let contents = self.same_contents(pair)?;
        // The standby drops its salvaged blocks with the commit.
        self.salvaged.fill_with(Salvaged::default);
        tracing::debug!(volumes = ?pair.volumes, bytes = self.bytes, frozen = ?round.pause, "sent a sync");
        self.link.say(&Word::Commit(Round { bytes: self.bytes, contents, sizes, ..round }))?;
        matches!(self.link.receive()?, Received::Word(Word::Applied))
            .then_some(())
            .ok_or_else(unexpected)
    }

    /// One pass over all volumes beside the running containers.
    fn live_pass(&mut self, pair: &Pair) -> Result<(), Status> {
        let volumes = self.own.runtime.volumes();
        let directories = pair.volumes.iter().map(|name| volumes.content(name).map_err(refused));
        let mut progress = self.progress.begin_pass(directories.collect::<Result<_, _>>()?);
        for volume in 0..self.senders.len() {
            self.pass(volume, |sender, send| {
                sender.pass(Pass::Live, &mut |batch| {
                    if let Err(error) = progress.count(volume, &batch) {
                        tracing::debug!(%error, "cannot tell how far the sync is");
                    }
                    send(batch)
                })
            })?;
        }
        Ok(())
    }

    /// After a restore the standby has to connect again, and then sets its copy aside.
    fn same_contents(&self, pair: &Pair) -> Result<Vec<ContentId>, Status> {
        let present = pair.volumes.iter().map(|name| content_id(self.own.runtime.volumes(), name));
        let same = present
            .collect::<Option<Vec<_>>>()
            .filter(|present| ContentId::are_same(present, &self.contents));
        same.ok_or_else(|| Status::unavailable("the writer's volume was replaced or removed"))
    }

    fn pass(
        &mut self,
        volume: usize,
        make: impl FnOnce(&mut Sender, &mut dyn FnMut(Vec<u8>) -> io::Result<()>) -> io::Result<()>,
    ) -> Result<(), Status> {
        let mut send = |batch: Vec<u8>| {
            let batch = self.salvaged[volume].shorten(batch)?;
            self.bytes += batch.len() as u64;
            self.link.send_data(volume, batch).map_err(io::Error::other)
        };
        make(&mut self.senders[volume], &mut send).map_err(unreadable)?;
        self.link.say(&Word::End)
    }

    /// The last pass over all volumes. `None` while a container is being started or stopped.
    fn moment(&mut self, pair: &Pair) -> Result<Option<(Round, Rests)>, Status> {
        let (runtime, limit) = (&self.own.runtime, pair.policy.pause);
        let directory = runtime.volumes().standby_directory();
        let rests = self.senders.iter().map(|sender| {
            Ok((Spool::temporary(&directory)?, Clones::prepare(sender, &directory)?))
        });
        let mut rests: Rests = rests.collect::<io::Result<_>>().map_err(unreadable)?;
        let usages = || Vec::from_iter(pair.volumes.iter().map(|it| runtime.volumes().usage(it)));
        let (before, ids) = (usages(), writers_of(runtime, pair));
        let (time, began) = (SystemTime::now().into(), Instant::now());
        let held = runtime.hold(&ids, limit, |end| {
            self.senders.iter_mut().zip(&mut rests).try_for_each(|(sender, (spool, clones))| {
                sender.pass_with_clones(clones, &mut |batch| match uptime() < end {
                    true => spool.push(&batch),
                    false => Err(io::ErrorKind::TimedOut.into()),
                })
            })
        });
        let pause = began.elapsed();
        match held.map_err(|error| Status::unavailable(error.to_string()))? {
            Held::Busy => return Ok(None),
            _ if usages() != before => {
                return Err(Status::unavailable(
                    "a container has started or stopped during a sync",
                ));
            }
            Held::Throughout(passed) => passed.map_err(unreadable)?,
            Held::TooLong => {
                return Err(refused(format!(
                    "a round would freeze the task for more than {limit:?}; raise the label \
                     {STANDBY_PAUSE}, or put the volumes on XFS or btrfs"
                )));
            }
        }
        let lease = pair.lease.filter(|_| ids.iter().all(|id| runtime.obeys_leases(id)));
        let known = self.own.node.lock().duties().sequence;
        let sequence = known.map(|known| runtime.volumes().next_sequence(&pair.volumes, known));
        let sequence = sequence.transpose().map_err(refused)?;
        Ok(Some((Round { time, lease, pause, sequence, ..Round::default() }, rests)))
    }
}

/// What is left to send of each volume after the containers go on.
type Rests = Vec<(Spool, Clones)>;
