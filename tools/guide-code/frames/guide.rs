//> 1
//> 2

mod timers {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use quorate::{Context, Publishes, ReplicaOf, StateMachine};
    use serde::{Deserialize, Serialize};

    #[derive(Default, Serialize, Deserialize)]
    struct Seats {
        held: BTreeSet<u32>,
    }

    #[derive(Serialize, Deserialize)]
    enum Command {
        Hold(u32),
        Release(u32),
    }

    #[derive(Serialize, Deserialize)]
    enum Change {
        Held(u32),
        Released(u32),
    }

    impl StateMachine for Seats {
        type Command = Command;
        type Response = bool;
        type Query = ();
        type Answer = ();

        //> 3
    }

    //> 4

    async fn follow_changes(node: ReplicaOf<Seats>) -> crate::Outcome {
        //> 5
    }

    async fn send_report(_token: u64) {}

    fn report_while_leading(node: ReplicaOf<Seats>) {
        //> 6
    }
}
