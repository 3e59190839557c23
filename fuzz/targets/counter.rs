//! The machine of the target `stored` and of its seeds.

#[derive(Default, serde::Serialize, serde::Deserialize)]
pub struct Counter(u64);

impl quorate::StateMachine for Counter {
    type Command = u64;
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 = self.0.wrapping_add(amount);
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}
