//! A member's side of a recovery. Decides which instructions it follows, and whether it may run a node.
//!
//! The participant takes precedence over everything else that starts a node, including a managed member's `Lifecycle`.
//!
//! # Invariants
//!
//! - A fence is durable before it is reported, so a restart cannot give the old cluster a quorum.
//! - Only the attempt that holds the fence can build, rejoin or resume. Concurrent recoveries that reach a common
//!   member therefore cannot both use it.
//! - A build is installed only if its attempt still holds the fence. The installation is atomic, and keeps the old data.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use super::{Build, BuildInput, Condition, Fence, Instruction, MemberReport, Rejoin, Slot};
use crate::managed::Directory;
use crate::storage::ancestry::{Ancestry, Attempt};
use crate::storage::archived::Archived;
use crate::storage::metadata::Reading;
use crate::storage::{StorageError, identity, whole_file};
use crate::succession::Invitation;

/// The recovery state of one member's process.
pub struct Participant {
    directory: Arc<Directory>,
    fence: Option<Fence>,
    /// The build to run. It is not persisted, because the coordinator repeats the instruction.
    build: Option<Box<Build>>,
    failure: Option<String>,
    /// The latest attempts that have released this member. It is not persisted, because no delayed instruction outlives
    /// the process's connections.
    finished: VecDeque<Attempt>,
}

/// What a process must do because of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Duty {
    /// No recovery is in progress.
    Run,
    /// Stop the node, and neither start, join, bootstrap nor restore one.
    Hold,
    /// Hold, write the new data to [`Build::directory`], and call [`Participant::end_build`].
    Build(Box<Build>),
    /// Run a node only with a new member ID in this cluster. Call [`Participant::on_joined`] once it is a member.
    Rejoin(Rejoin),
}

/// The reason why an instruction had no effect.
#[derive(Debug, thiserror::Error)]
pub enum InstructionError {
    /// The instruction's attempt does not hold the fence.
    #[error("another recovery has taken over this member, or this one has already released it")]
    Superseded,
    /// The fence could not be stored.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Participant {
    /// Reads the fence, and completes an installation that a crash interrupted.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn open(directory: Arc<Directory>) -> Result<Self, StorageError> {
        let mut participant = Self::read(directory)?;
        if let Some(fence) = &participant.fence {
            participant.directory.finish_interrupted_moves()?;
            let is_installed =
                Ancestry::read(participant.directory.disk().as_ref())?.recovery == Some(fence.attempt);
            if is_installed && fence.rejoin.is_none() {
                participant.release()?;
            }
        }
        Ok(participant)
    }

    /// Reads the fence, and changes nothing. Use the result only to [describe](Self::describe) a stopped member.
    ///
    /// # Errors
    /// Fails if the disk fails, or a later release has written the fence.
    pub fn read(directory: Arc<Directory>) -> Result<Self, StorageError> {
        let fence = match Fence::METADATA.read(directory.disk().as_ref())? {
            Reading::Missing => None,
            Reading::Intact(fence) => Some(fence),
            // A corrupt file still fences the member, and any attempt can take it over.
            Reading::Corrupt(_) => Some(Fence::new(Attempt { number: 0, nonce: 0 })),
            Reading::Newer(error) => return Err(error),
        };
        Ok(Self {
            directory,
            fence,
            build: None,
            failure: None,
            finished: VecDeque::new(),
        })
    }

    /// Returns what the process must do now.
    #[must_use]
    pub fn duty(&self) -> Duty {
        match (&self.fence, &self.build) {
            (None, _) => Duty::Run,
            (Some(_), Some(build)) => Duty::Build(build.clone()),
            (Some(fence), None) => fence.rejoin.clone().map_or(Duty::Hold, Duty::Rejoin),
        }
    }

    /// Adds the recovery state to a report whose data has been filled in.
    pub fn describe(&self, report: &mut MemberReport) {
        report.fence.clone_from(&self.fence);
        report.failure.clone_from(&self.failure);
        let retired = self
            .fence
            .as_ref()
            .and_then(|fence| fence.rejoin.as_ref()?.retired);
        if let Some(data) = report.data.get_mut(&Slot::Current)
            && data.condition == Condition::Intact
            && data
                .membership
                .as_ref()
                .is_some_and(|(node, _)| Some(*node) == retired)
        {
            data.condition = Condition::Retired;
        }
    }

    /// Follows an instruction, whose sender the caller has authorized. A switchover is left to the running node.
    ///
    /// # Errors
    /// See [`InstructionError`].
    pub fn on_instruction(&mut self, instruction: Instruction) -> Result<(), InstructionError> {
        self.on_order(instruction, &[])
    }

    /// Like [`Self::on_instruction`], but a fence also records the operator's `request`.
    ///
    /// # Errors
    /// See [`InstructionError`].
    pub fn on_order(&mut self, instruction: Instruction, request: &[String]) -> Result<(), InstructionError> {
        match instruction {
            Instruction::Probe => whole_file::check_writable(self.directory.disk().as_ref(), Fence::FILE)?,
            Instruction::Fence { attempt, builder } => self.on_fence(attempt, builder, request)?,
            Instruction::Build(build) => self.on_build(build)?,
            Instruction::Rejoin {
                attempt,
                cluster,
                peers,
            } => {
                let mut fence = self.fence_of(attempt)?.clone();
                // A repeated instruction must not retire the new ID.
                let retired = self.directory.owner().map(|owner| owner.node);
                fence.rejoin.get_or_insert(Rejoin {
                    cluster,
                    retired,
                    peers,
                });
                self.store(fence)?;
            }
            Instruction::Resume(attempt) => {
                self.fence_of(attempt)?;
                self.release()?;
            }
            Instruction::Cancel(attempt) => self.on_cancel(attempt)?,
            Instruction::Switchover(..) => {}
        }
        Ok(())
    }

    /// Makes an empty member rejoin, as if the recovery had reached it. Does nothing if a fence or data has appeared.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn on_invitation(&mut self, invitation: Invitation) -> Result<(), StorageError> {
        if self.fence.is_some() || self.directory.owner().is_some() {
            return Ok(());
        }
        let mut fence = Fence::new(invitation.attempt);
        fence.rejoin = Some(Rejoin {
            cluster: invitation.cluster,
            retired: None,
            peers: invitation.peers,
        });
        self.store(fence)
    }

    /// Ends a build, whose result is a complete data directory or an error message. Returns true if it was installed.
    ///
    /// # Errors
    /// Fails if the disk fails. The installation may have been committed, so the caller must open the participant again.
    pub fn end_build(&mut self, build: &Build, result: Result<(), String>) -> Result<bool, StorageError> {
        let path = Build::directory(build.attempt);
        let new_data = self.directory.subdirectory(Path::new(&path));
        // The identity is written last. Prepared data is missing if the coordinator has used another directory.
        let result = result.and_then(|()| match identity::owner(new_data.as_ref()) {
            Some(_) => Ok(()),
            None => Err(format!("the new data in {path} is missing or incomplete")),
        });
        let is_still_wanted = self
            .build
            .take_if(|current| current.attempt == build.attempt)
            .is_some();
        if !is_still_wanted || result.is_err() {
            if is_still_wanted {
                self.failure = result.err();
            }
            self.directory.discard(&path)?;
            return Ok(false);
        }

        assert!(
            self.fence_of(build.attempt).is_ok(),
            "{:?} would replace the member's data, but the fence is {:?}",
            build.attempt,
            self.fence
        );

        // The builder has recorded where the new log starts. What it replaces was final only after the fence.
        let built = Ancestry::read(new_data.as_ref())?;
        let ancestry = Ancestry {
            first_entry: built.first_entry,
            first_revision: built.first_revision,
            recovery: Some(build.attempt),
            ..build.ancestry.clone()
        };
        ancestry.write(new_data.as_ref())?;
        if let Some(url_checksum) = build.pending_takeover {
            let archived = Archived {
                url_checksum,
                has_pending_takeover: true,
                ..Archived::default()
            };
            archived.write(new_data.as_ref())?;
        }
        self.directory.install(&path)?;
        self.release()?;
        Ok(true)
    }

    /// Ends [`Duty::Rejoin`], once the running node has stored a configuration that includes its new ID.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn on_joined(&mut self) -> Result<(), StorageError> {
        let Duty::Rejoin(rejoin) = self.duty() else {
            return Ok(());
        };
        let owner = self.directory.owner();
        if owner.is_some_and(|owner| owner.cluster == rejoin.cluster && Some(owner.node) != rejoin.retired) {
            self.release()?;
        }
        Ok(())
    }

    fn on_fence(
        &mut self,
        attempt: Attempt,
        builder: Option<String>,
        request: &[String],
    ) -> Result<(), InstructionError> {
        let mut fence = self.fence.clone().unwrap_or_else(|| Fence::new(attempt));
        // A delayed instruction must not stop a member that its own attempt has already released.
        let has_finished = self.finished.contains(&attempt)
            || Ancestry::read(self.directory.disk().as_ref())?.recovery == Some(attempt);
        if attempt < fence.attempt || has_finished {
            return Err(InstructionError::Superseded);
        }
        let previous = fence.attempt;
        if attempt > previous {
            fence.attempt = attempt;
            fence.is_inherited = true;
            fence.rejoin = None;
        }
        fence.record_request(request);
        fence.builders.extend(builder.map(|name| (attempt, name)));
        self.store(fence)?;
        if attempt > previous {
            self.build = None;
            self.failure = None;
            self.discard_build(previous);
        }
        Ok(())
    }

    fn on_build(&mut self, build: Box<Build>) -> Result<(), InstructionError> {
        self.fence_of(build.attempt)?;
        // After a failure, the coordinator may already be releasing the other members.
        if self.duty() != Duty::Hold || self.failure.is_some() {
            return Ok(());
        }
        // The directory may have the remains of a crash, or a restored backup that turned out to be older.
        if build.input != BuildInput::Prepared {
            self.directory.discard(&Build::directory(build.attempt))?;
        }
        self.build = Some(build);
        Ok(())
    }

    /// The member decides this, because the coordinator may never have seen whose fence it has taken over.
    fn on_cancel(&mut self, attempt: Attempt) -> Result<(), StorageError> {
        // The cancellation may have overtaken the fence.
        self.note_finished(attempt);
        let Ok(mut fence) = self.fence_of(attempt).cloned() else {
            return Ok(());
        };
        self.build = None;
        self.discard_build(attempt);
        fence.requests.remove(&attempt);
        fence.builders.retain(|(other, _)| *other != attempt);
        // The earlier attempt may have built a cluster, or discarded this member's side of a split brain.
        if fence.is_inherited {
            self.store(fence)
        } else {
            self.release()
        }
    }

    /// Deletes the files of a build that can no longer be installed. A failure only wastes space.
    fn discard_build(&self, attempt: Attempt) {
        let _ = self.directory.discard(&Build::directory(attempt));
    }

    fn note_finished(&mut self, attempt: Attempt) {
        if !self.finished.contains(&attempt) {
            self.finished.push_front(attempt);
            self.finished.truncate(MAX_FINISHED);
        }
    }

    fn fence_of(&self, attempt: Attempt) -> Result<&Fence, InstructionError> {
        self.fence
            .as_ref()
            .filter(|fence| fence.attempt == attempt)
            .ok_or(InstructionError::Superseded)
    }

    fn store(&mut self, fence: Fence) -> Result<(), StorageError> {
        if self.fence.as_ref() != Some(&fence) {
            whole_file::replace(self.directory.disk().as_ref(), Fence::FILE, &fence.format())?;
            self.fence = Some(fence);
        }
        Ok(())
    }

    fn release(&mut self) -> Result<(), StorageError> {
        whole_file::remove(self.directory.disk().as_ref(), Fence::FILE)?;
        if let Some(fence) = self.fence.take() {
            self.note_finished(fence.attempt);
        }
        self.build = None;
        self.failure = None;
        Ok(())
    }
}

/// Far more attempts than can end while one instruction is in flight.
const MAX_FINISHED: usize = 64;
