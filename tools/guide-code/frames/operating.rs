use quorate::{ClusterSecret, ReplicaOf};

use crate::machines::Seats;

//> 1

fn operate(file: &std::path::Path, node: ReplicaOf<Seats>) -> crate::Outcome {
    //> 2
    //> 3
    //> 4
    //> 5 is left out: it uses only a crate of another project
    //> 6
    Ok(())
}
