//! Migrations that would stop every member if they were committed without a trial.

use quorate::store::Store;
use quorate::{Context, MigrationError, StateMachine};
use serde::{Deserialize, Serialize};

use super::app::ListStore;
use super::prepare;
use crate::common::assert_says;

macro_rules! machine {
    ($name:ident, $store:ty, $migration:item) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name<const VERSION: u32> {
            #[serde(skip)]
            store: $store,
        }

        impl<const VERSION: u32> StateMachine for $name<VERSION> {
            type Command = ();
            type Response = ();
            type Query = ();
            type Answer = ();

            const VERSION: u32 = VERSION;

            fn embedded_store(&mut self) -> Option<&mut dyn Store> {
                Some(&mut self.store)
            }

            fn apply(&mut self, (): ()) {}

            fn query(&self, (): ()) {}

            $migration
        }
    };
}

machine!(
    Panicking,
    ListStore<true>,
    fn migrate(&mut self, context: &mut Context<'_, Self>) {
        assert!(context.version() == 1, "duplicate rows");
    }
);

machine!(
    WithoutRollback,
    ListStore<false>,
    fn try_migrate(&mut self, context: &mut Context<'_, Self>) -> Result<(), MigrationError> {
        if context.version() == 1 {
            Ok(())
        } else {
            Err("duplicate rows".into())
        }
    }
);

async fn check_upgrade_fails_safely<Old, New>(expected: &str)
where
    Old: StateMachine<Command = ()>,
    New: StateMachine<Command = ()>,
{
    let cluster = prepare(1);
    let run_old_build = async || {
        let node = cluster.config(1).start::<Old>().unwrap();
        node.propose(()).await.unwrap();
        node.shutdown().await;
    };
    run_old_build().await;
    let node = cluster.config(1).start::<New>().unwrap();
    assert_says(node.wait_for_version(2).await.unwrap_err(), &[expected]);
    node.propose(()).await.unwrap();
    node.shutdown().await;
    run_old_build().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_migrate_is_undone_if_the_store_can_roll_back() {
    check_upgrade_fails_safely::<Panicking<1>, Panicking<2>>("panicked: duplicate rows").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn try_migrate_is_refused_if_the_store_cannot_roll_back() {
    check_upgrade_fails_safely::<WithoutRollback<1>, WithoutRollback<2>>("`Store::rollback`").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rehearsal_refuses_try_migrate_if_the_store_cannot_roll_back() {
    let cluster = prepare(1);
    let node = cluster.config(1).start::<WithoutRollback<1>>().unwrap();
    node.propose(()).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    node.backup(&file).await.unwrap();
    node.shutdown().await;

    let setup = cluster.config(1).machine(WithoutRollback::<2>::default());
    assert_says(
        setup.rehearse_migration(&file).unwrap_err(),
        &["`Store::rollback`"],
    );
}
