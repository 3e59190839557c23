use quorate::StateMachine;
use quorate::store::Store;
use serde::{Deserialize, Serialize};

use crate::redb_store::{self as store, Redb};

type Command = ();
type BookingError = ();

//> 1
