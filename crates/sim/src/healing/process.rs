//! A process as `quorate::managed` runs it: it starts a node if it has data, and otherwise applies for a place.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{
    Action, Answers, Applicant, Former, Keeper, Place, ROUND, Standing, State, Step, Wait, Wanted,
};
use quorate_raft::{Configuration, Input, NodeId, Precondition, Status, Ticket};

use super::HealingMark;
use super::bucket::Restore;
use super::member::Member;
use super::volume::{Condition, Data};
use super::world::{Checked, Local, World, letter};
use crate::schedule::Time;

pub(super) enum Process {
    Down,
    /// It has decided, and its port is closed until its node runs.
    Starting(Entrance),
    Applying(Box<Applying>),
    Member(Box<Member>),
}

pub(super) enum Entrance {
    /// It has given up the id of its directory. A crash makes it forget that.
    Outdated,
    Begin(Place),
    Join(Place),
    Recover,
    Restore(Box<Restore>),
}

pub(super) struct Applying {
    pub(super) applicant: Applicant,
    /// Its answer, as of its last round.
    standing: Bytes,
    pub(super) said: Option<Wait>,
}

/// The round of questions that is under way.
#[derive(Default)]
pub(super) struct Round {
    /// The list at its beginning.
    list: Option<Rc<Wanted>>,
    answers: Answers,
    /// The number of questions that have not arrived yet.
    open: usize,
    began: Time,
    /// The time at which the last answer so far arrives, or is given up.
    ends: Time,
}

impl World {
    /// Replaces the process of a host.
    pub(super) fn turn(&mut self, host: usize, process: Process) -> Process {
        self.hosts[host].life += 1;
        self.hosts[host].turned = self.now();
        std::mem::replace(&mut self.hosts[host].process, process)
    }

    pub(super) fn start(&mut self, host: usize) -> Checked {
        let (place, first) = match self.turn(host, Process::Down) {
            Process::Starting(Entrance::Begin(place)) => (place.clone(), place.members),
            Process::Starting(Entrance::Join(place)) => (place, Configuration::unknown()),
            Process::Starting(Entrance::Recover) => return self.recover(host),
            Process::Starting(Entrance::Restore(restore)) => {
                self.end_restore(host, &restore);
                return self.open(host);
            }
            Process::Starting(Entrance::Outdated) => {
                self.apply(host);
                return Ok(());
            }
            Process::Down | Process::Applying(_) | Process::Member(_) => return self.open(host),
        };
        self.judge_new_directory(host, place.node)?;
        let data = Data::new(place.cluster, place.node, place.members.kind(place.node), first);
        self.hosts[host].volume.data = Some(data);
        self.start_node(host, &place.members)
    }

    /// Starts from whatever the directory holds.
    fn open(&mut self, host: usize) -> Checked {
        let own = &self.hosts[host];
        match own.volume.data.as_ref().map(|data| data.condition) {
            Some(Condition::Sound | Condition::Stale) => {
                self.start_node(host, &Configuration::unknown())?;
                let Some((member, data)) = self.running(host) else {
                    return Ok(());
                };
                let status = member.node.status();
                let action = Keeper::after_restart(&status);
                // The leader may have made it a voter already. That voter is lost, as with a damaged directory.
                if action.is_some() && status.configuration.is_unknown() {
                    data.condition = Condition::Refused;
                }
                self.act(host, action, &status)
            }
            Some(Condition::Refused | Condition::Unreadable) if own.list.members().len() == 1 => {
                self.note(host, || "cannot start: it is alone, and its data is damaged");
                Ok(())
            }
            Some(Condition::Refused | Condition::Unreadable) | None => {
                self.apply(host);
                Ok(())
            }
        }
    }

    /// Goes on as an applicant that knows nothing of the backup yet.
    fn apply(&mut self, host: usize) {
        self.hosts[host].look = self.first_look();
        self.apply_again(host);
    }

    /// Goes on as an applicant with a new id.
    fn apply_again(&mut self, host: usize) {
        let (candidate, own) = (NodeId(self.draw_id()), &self.hosts[host]);
        let former = match own.volume.former() {
            Former::Nothing if self.says_existing() => Former::Declared,
            former @ (Former::Nothing | Former::Declared | Former::Unknown | Former::Cluster(_)) => former,
        };
        let mut applicant = Applicant::new(letter(own.name), candidate, former);
        applicant.set_backup(own.look.seen.clone());
        let applying = Applying {
            standing: applicant.standing(&own.list).encode(),
            applicant,
            said: None,
        };
        self.note(host, || {
            format!("applies as {candidate}, with the past {former:?}")
        });
        self.ledger.drawn_by.insert(candidate, host);
        self.hosts[host].candidate = Some(candidate);
        self.turn(host, Process::Applying(Box::new(applying)));
        self.after(Duration::ZERO, host, Local::Ask);
    }

    /// An id that is short enough to read, and long enough to be unique.
    pub(super) fn draw_id(&mut self) -> u64 {
        self.rng.between(1, 1 << 44)
    }

    fn recover(&mut self, host: usize) -> Checked {
        let (cluster, node) = (ClusterId(self.draw_id()), NodeId(self.draw_id()));
        let own = &self.hosts[host];
        let (Some(old), Some(listed)) = (&own.volume.data, own.list.named(letter(own.name))) else {
            return self.open(host);
        };
        if old.condition == Condition::Stale {
            self.end(HealingMark::CopyUnnoticed);
            return Ok(());
        }
        let alone = Configuration::new([node], []).and_then(|alone| alone.with_info([(node, listed.info())]));
        let data = old.recovered(cluster, node, alone.expect("a survivor is no witness"));
        self.bucket.note_recovery(cluster, old.cluster);
        self.ledger.begin(cluster, [node].into());
        self.ledger.drawn_by.insert(node, host);
        self.set_aside(host);
        self.hosts[host].volume.data = Some(data);
        self.reach(HealingMark::Recovered);
        self.open(host)
    }

    pub(super) fn ask(&mut self, host: usize) {
        self.look(host);
        let (now, own) = (self.now(), &mut self.hosts[host]);
        let addresses = match &mut own.process {
            Process::Applying(applying) => {
                applying.applicant.set_backup(own.look.seen.clone());
                applying.applicant.questions(&own.list)
            }
            Process::Member(member) => {
                let status = member.node.status();
                member
                    .keeper
                    .questions(&status, &own.list, now.since(Time::START))
            }
            Process::Down | Process::Starting(_) => return,
        };
        own.round = Round {
            list: Some(Rc::clone(&own.list)),
            answers: Answers::default(),
            open: addresses.len(),
            began: now,
            ends: now,
        };
        if addresses.is_empty() {
            self.after(Duration::ZERO, host, Local::Decide);
        }
        for address in addresses {
            let delay = self.latency().unwrap_or(PATIENCE);
            self.after(delay, host, Local::Question(address));
        }
    }

    pub(super) fn on_question(&mut self, host: usize, address: String) {
        let found = self.resolve(host, &address);
        let asked = found.unwrap_or(host);
        let back = self.latency().filter(|_| self.faults.connects(host, asked));
        let other = &self.hosts[asked];
        let answer = match &other.process {
            _ if found.is_none() => None,
            Process::Applying(applying) => Some(applying.standing.clone()),
            Process::Member(member) => {
                let status = member.node.status();
                Some(Standing::of_member(letter(other.name), member.cluster, &status, &other.list).encode())
            }
            Process::Down | Process::Starting(_) => None,
        };
        let is_silent = matches!(other.process, Process::Down) && self.faults.dead_hosts_are_silent;
        let (now, round) = (self.now(), &mut self.hosts[host].round);
        let deadline = round.began + PATIENCE;
        let arrives = back
            .map(|back| now + back)
            .filter(|at| *at < deadline && !is_silent);
        if let (Some(bytes), Some(_)) = (answer, arrives) {
            let standing = Standing::decode(&bytes).expect("a standing is read as it was written");
            round.answers.0.insert(address, standing);
        }
        round.ends = round.ends.max(arrives.unwrap_or(deadline));
        round.open -= 1;
        if round.open == 0 {
            let delay = round.ends.since(now);
            self.after(delay, host, Local::Decide);
        }
    }

    pub(super) fn decide(&mut self, host: usize) -> Checked {
        self.after(ROUND, host, Local::Ask);
        let (now, own) = (self.now().since(Time::START), &mut self.hosts[host]);
        let Round {
            list, answers, began, ..
        } = std::mem::take(&mut own.round);
        let list = list.expect("a round has begun");
        match &mut own.process {
            Process::Applying(applying) => {
                let step = applying.applicant.decide(&list, &answers);
                applying.standing = applying.applicant.standing(&list).encode();
                if let Step::Wait(wait) = &step
                    && applying.said.replace(wait.clone()).as_ref() == Some(wait)
                {
                    return Ok(());
                }
                self.take(host, step, &list, &answers)
            }
            Process::Member(member) => {
                let status = member.node.status();
                let action = member.keeper.decide(&status, &list, &answers, now);
                member.roster = member.roster.with_moved(member.keeper.moved());
                if let Some(Action::Change(target)) = &action {
                    self.judge_evidence(host, &status, target)?;
                    self.judge_change(host, &status, &list, target)?;
                    self.judge_remainder(host, &status, &list, target, began)?;
                }
                self.act(host, action, &status)?;
                match self.member(host).is_some() && Keeper::is_established(&status) {
                    true => self.forget(host),
                    false => Ok(()),
                }
            }
            Process::Down | Process::Starting(_) => Ok(()),
        }
    }

    /// Carries out the step of an applicant.
    fn take(&mut self, host: usize, step: Step, list: &Wanted, answers: &Answers) -> Checked {
        let entrance = match step {
            Step::Wait(wait) => {
                self.note(host, || format!("waits: {wait:?}"));
                if matches!(wait, Wait::OtherList(_)) {
                    self.reach(HealingMark::OtherList);
                } else if matches!(wait, Wait::ForBackup(_)) {
                    self.reach(HealingMark::BackupUnread);
                } else if wait == Wait::ForPermission {
                    self.reach(HealingMark::BackupKept);
                } else if matches!(wait, Wait::ForAgreement | Wait::ForRestore(_)) {
                    self.lie_in_wait(host);
                }
                return Ok(());
            }
            Step::Withdraw => {
                self.reach(HealingMark::Withdrawn);
                self.apply_again(host);
                return Ok(());
            }
            Step::Restore => {
                let others = answers.0.values().filter_map(|standing| match &standing.state {
                    State::Vacant(vacancy) => Some(vacancy.candidate),
                    State::Member(_) => None,
                });
                let founders = others.chain(self.hosts[host].candidate).collect();
                let restore = self.begin_restore(host, founders, list)?;
                restore.map_or(Entrance::Outdated, Entrance::Restore)
            }
            Step::Begin(place) => {
                self.note(host, || {
                    format!("begins the cluster {} of {}", place.cluster, place.members)
                });
                self.judge_beginning(host, &place, list)?;
                Entrance::Begin(place)
            }
            Step::Join(place) => {
                self.note(host, || {
                    format!("joins the cluster {} as {}", place.cluster, place.node)
                });
                self.judge_joining(host, &place)?;
                self.reach(HealingMark::Joined);
                self.set_aside(host);
                Entrance::Join(place)
            }
        };
        self.enter(host, Process::Starting(entrance));
        Ok(())
    }

    /// Carries out the decision of a keeper.
    fn act(&mut self, host: usize, action: Option<Action>, status: &Status) -> Checked {
        match action {
            None => {}
            Some(Action::Change(target)) => {
                self.lie_in_wait(host);
                let change = Input::Reconfigure {
                    ticket: Ticket(self.events),
                    target,
                    precondition: Precondition::Current(Box::new(status.configuration.as_ref().clone())),
                };
                return self.step(host, change);
            }
            Some(Action::GiveUp(reason)) => {
                self.reach(HealingMark::GivenUp);
                self.leave(host, reason);
            }
            Some(Action::Abandon) => {
                self.reach(HealingMark::Abandoned);
                self.leave(host, "its log is empty, and no leader can fill it");
                if self.hosts[host].is_listed()
                    && let Some(data) = self.hosts[host].volume.data.take()
                {
                    return self.judge_deletion(host, &data);
                }
            }
            Some(Action::Recover) => {
                self.note(host, || "stops to make a new cluster of its data");
                self.stop(host);
                self.enter(host, Process::Starting(Entrance::Recover));
            }
            Some(Action::Halted) => {
                let said = self
                    .running(host)
                    .and_then(|(member, _)| member.halted_at.replace(status.last));
                if said != Some(status.last) {
                    self.reach(HealingMark::Halted);
                    self.note(host, || "reports that the cluster has stopped");
                }
            }
        }
        Ok(())
    }

    /// Stops a node whose id has no place any more. The process applies again if it is listed, and otherwise ends.
    pub(super) fn leave(&mut self, host: usize, reason: &str) {
        self.note(host, || format!("stops: {reason}"));
        self.stop(host);
        if self.hosts[host].is_listed() {
            self.enter(host, Process::Starting(Entrance::Outdated));
        }
    }

    fn enter(&mut self, host: usize, process: Process) {
        let delay = match process {
            Process::Starting(Entrance::Restore(_)) => self.rng.span(Duration::ZERO, LONGEST_RESTORE),
            Process::Starting(_) | Process::Down | Process::Applying(_) | Process::Member(_) => {
                self.rng.tail(Duration::from_millis(1), Duration::from_millis(10))
            }
        };
        self.turn(host, process);
        self.after(delay, host, Local::Start);
        self.lie_in_wait(host);
    }

    fn set_aside(&mut self, host: usize) {
        let volume = &mut self.hosts[host].volume;
        if let Some(data) = volume.data.take() {
            volume.aside.push(data);
            self.reach(HealingMark::SetAside);
        }
    }

    /// Deletes the old data of the cluster in which a host runs, and what is unreadable.
    fn forget(&mut self, host: usize) -> Checked {
        let volume = &mut self.hosts[host].volume;
        let cluster = volume.data.as_ref().map(|data| data.cluster);
        let is_own = |data: &Data| Some(data.cluster) == cluster;
        let is_needless = |data: &mut Data| is_own(data) || data.condition == Condition::Unreadable;
        let deleted: Vec<Data> = volume.aside.extract_if(.., is_needless).collect();
        deleted.iter().filter(|data| is_own(data)).try_for_each(|data| {
            self.reach(HealingMark::Forgotten);
            self.judge_deletion(host, data)
        })
    }
}

const LONGEST_RESTORE: Duration = Duration::from_secs(4);
/// The time for one question and its answer, as in production.
const PATIENCE: Duration = Duration::from_secs(3);
