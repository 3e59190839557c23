//! A second checker, which shares no code with the search: it tries every order and replays it.
//!
//! It leaves out nothing and remembers nothing, so it takes at most eight operations.

use crate::history::{Action, Answer, Ending, Operation, Value};

/// True if some order of the answered operations, and of some of the unknown ones, explains every answer.
pub(super) fn is_linearizable(operations: &[Operation]) -> bool {
    assert!(operations.len() <= 8, "orders grow as the factorial");
    let unknown: Vec<usize> = (0..operations.len())
        .filter(|n| operations[*n].ending == Ending::Unknown)
        .collect();
    (0_u32..1 << unknown.len()).any(|set| {
        let happened = |n: &usize| match unknown.iter().position(|other| other == n) {
            Some(position) => set & (1 << position) != 0,
            None => true,
        };
        let mut order: Vec<usize> = (0..operations.len()).filter(happened).collect();
        loop {
            if respects_time(operations, &order) && explains(operations, &order) {
                return true;
            }
            if !next_order(&mut order) {
                return false;
            }
        }
    })
}

/// True if no operation comes after one that was called only after the first had returned.
fn respects_time(operations: &[Operation], order: &[usize]) -> bool {
    order.iter().enumerate().all(|(position, late)| {
        order[..position]
            .iter()
            .all(|early| match operations[*late].ending {
                Ending::Answered { at, .. } => operations[*early].invoked < at,
                Ending::Unknown => true,
            })
    })
}

/// Replays the operations on a register, and compares the answers.
fn explains(operations: &[Operation], order: &[usize]) -> bool {
    let mut register: Option<Value> = None;
    order.iter().all(|n| {
        let said = play(&mut register, operations[*n].action);
        match operations[*n].ending {
            Ending::Answered { answer, .. } => answer == said,
            // An unknown swap that changed nothing equals one that did not happen, which another set covers.
            Ending::Unknown => !matches!(said, Answer::Kept(_)),
        }
    })
}

fn play(register: &mut Option<Value>, action: Action) -> Answer {
    let found = *register;
    if let Action::Write(new) = action {
        *register = Some(new);
        return Answer::Written;
    }
    let Action::Swap { expected, new } = action else {
        return Answer::Found(found);
    };
    if found != expected {
        return Answer::Kept(found);
    }
    *register = Some(new);
    Answer::Swapped
}

/// Moves on to the next order, in lexicographic sequence; false after the last.
fn next_order(order: &mut [usize]) -> bool {
    let Some(pivot) = (1..order.len()).rev().find(|n| order[n - 1] < order[*n]) else {
        return false;
    };
    let last_above = (pivot..order.len()).rev().find(|n| order[*n] > order[pivot - 1]);
    order.swap(pivot - 1, last_above.expect("the pivot is above"));
    order[pivot..].reverse();
    true
}
