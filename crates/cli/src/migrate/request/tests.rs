use super::*;
use quorate_migration::requests;
use std::cell::RefCell;
use std::collections::VecDeque;

#[tokio::test(start_paused = true)]
async fn a_cutover_survives_conflicts_lost_messages_and_leader_changes() {
    let scripts: &[&[Event]] = &[
        &[Event::Commit],
        &[Event::Conflict, Event::Commit],
        &[Event::LoseRequest, Event::Commit],
        &[Event::LoseRequest, Event::Conflict, Event::Commit],
        &[Event::CommitAndLoseResponse],
        &[Event::Abort(Abort::Interrupted), Event::Commit],
    ];
    for script in scripts {
        assert_eq!(cut_over(script).await.unwrap().source(), Side::New);
    }
}

#[tokio::test(start_paused = true)]
async fn an_abort_is_reported_with_its_reason() {
    let error = cut_over(&[Event::Abort(Abort::NotFenced)]).await.unwrap_err();
    assert!(!error.is::<Failure>());
    assert!(error.to_string().ends_with(&Abort::NotFenced.to_string()));
}

#[tokio::test(start_paused = true)]
async fn retries_are_limited() {
    let script = vec![Event::Abort(Abort::Interrupted); MAX_ATTEMPTS];
    assert!(!cut_over(&script).await.unwrap_err().is::<Failure>());
}

#[tokio::test(start_paused = true)]
async fn silence_is_an_unknown_outcome() {
    for event in [Event::LoseRequest, Event::StopReplicator] {
        let error = cut_over(&[event]).await.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(Failure::Unknown(_))));
    }
}

/// What happens to a compare-and-swap with the current epoch. After the script, every request is lost.
#[derive(Clone)]
enum Event {
    Commit,
    CommitAndLoseResponse,
    Abort(Abort),
    Conflict,
    LoseRequest,
    StopReplicator,
}

struct ScriptedStore {
    pairing: RefCell<Pairing>,
    script: RefCell<VecDeque<Event>>,
}

async fn cut_over(script: &[Event]) -> anyhow::Result<Pairing> {
    let store = ScriptedStore {
        pairing: RefCell::new(Pairing {
            phase: Phase::Following.into(),
            refusal: Some("an earlier failure".to_owned()),
            ..Pairing::default()
        }),
        script: RefCell::new(script.iter().cloned().collect()),
    };
    let outcome = switch(&store, Side::New, |current| {
        Ok(requests::switch(current, Side::New)?)
    })
    .await;
    assert!(store.script.borrow().is_empty());
    outcome
}

impl PairingStore for ScriptedStore {
    async fn read(&self) -> Result<Pairing, Error> {
        Ok(self.pairing.borrow().clone())
    }

    async fn compare_and_swap(&self, epoch: u64, mut next: Pairing) -> Result<(), Error> {
        let mut pairing = self.pairing.borrow_mut();
        if pairing.epoch != epoch {
            return Err(Error::Stale);
        }
        let timeout = Error::Unreachable {
            side: Side::New,
            reason: "timed out".to_owned(),
        };
        let event = self.script.borrow_mut().pop_front().unwrap_or(Event::LoseRequest);
        match &event {
            Event::LoseRequest => return Err(timeout),
            Event::Conflict => {
                pairing.epoch += 1;
                return Err(Error::Stale);
            }
            Event::StopReplicator => {}
            Event::Abort(reason) => {
                next.set_phase(Phase::Following);
                next.refusal = Some(reason.to_string());
            }
            Event::Commit | Event::CommitAndLoseResponse => {
                next.set_phase(Phase::Following);
                next.set_source(Side::New);
            }
        }
        *pairing = next;
        if matches!(event, Event::CommitAndLoseResponse) {
            Err(timeout)
        } else {
            Ok(())
        }
    }
}
