#![allow(clippy::disallowed_types, reason = "users' states have hash maps")]

use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet, VecDeque};
use std::net::IpAddr;

use proptest::prelude::*;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use super::*;
use crate::application::describe;

fn agree(one: &impl Serialize, other: &impl Serialize) -> bool {
    digest(one).agrees_with(&digest(other))
}

/// A set that shows itself as a `Vec`, in each way that serde offers.
#[derive(Serialize)]
struct Sets {
    plain: HashSet<u32>,
    nested: BTreeMap<u8, Vec<HashMap<u32, HashSet<u32>>>>,
    heap: BinaryHeap<u32>,
    #[serde(serialize_with = "as_list")]
    with: HashSet<u32>,
    into: Vec<Converted>,
    by_hand: Option<Box<ByHand>>,
}

fn as_list<S: Serializer>(set: &HashSet<u32>, serializer: S) -> Result<S::Ok, S::Error> {
    vec![set.iter().copied().collect::<Vec<_>>()].serialize(serializer)
}

#[derive(Clone, Serialize)]
#[serde(into = "Shadow")]
struct Converted(HashSet<u32>);

#[derive(Serialize)]
struct Shadow {
    items: Vec<u32>,
}

impl From<Converted> for Shadow {
    fn from(set: Converted) -> Self {
        let items = set.0.into_iter().collect();
        Self { items }
    }
}

struct ByHand(HashSet<u32>);

impl Serialize for ByHand {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("ByHand", 1)?;
        fields.serialize_field("items", &self.0.iter().copied().collect::<Vec<_>>())?;
        fields.end()
    }
}

fn sets(numbers: &[u32]) -> Sets {
    let set = || numbers.iter().copied().collect::<HashSet<_>>();
    Sets {
        plain: set(),
        nested: [(1, vec![numbers.iter().map(|key| (*key, set())).collect()])].into(),
        heap: numbers.iter().copied().collect(),
        with: set(),
        into: vec![Converted(set())],
        by_hand: Some(Box::new(ByHand(set()))),
    }
}

#[test]
fn the_order_of_a_set_is_no_difference_and_its_content_is() {
    let mut numbers: Vec<u32> = (0..20).collect();
    let forward = sets(&numbers);
    numbers.reverse();
    assert_eq!(digest(&forward), digest(&sets(&numbers)));
    numbers[3] = 77;
    assert!(!agree(&forward, &sets(&numbers)));
}

#[test]
fn the_order_of_a_list_is_a_difference_at_any_depth() {
    #[derive(Serialize)]
    struct Queues(HashMap<u8, Option<Box<Queue>>>);
    #[derive(Serialize)]
    struct Queue {
        jobs: VecDeque<u8>,
    }
    let queues = |jobs: [u8; 2]| Queues([(1, Some(Box::new(Queue { jobs: jobs.into() })))].into());
    assert!(agree(&queues([1, 2]), &queues([1, 2])));
    assert!(!agree(&queues([1, 2]), &queues([2, 1])));
    assert!(!agree(&vec![vec![1, 2]], &vec![vec![2, 1]]));
    assert!(!agree(&(1, 2), &(2, 1)));
    assert!(!agree(
        &HashMap::from([(1, 2), (3, 4)]),
        &HashMap::from([(1, 4), (3, 2)])
    ));
}

#[test]
fn an_empty_field_that_is_left_out_is_no_difference() {
    #[derive(Default, Serialize)]
    struct All {
        option: Option<u8>,
        number: i8,
        text: String,
        list: Vec<u8>,
        map: BTreeMap<u8, u8>,
    }
    #[derive(Serialize)]
    struct Skipping {}
    assert!(agree(&All::default(), &Skipping {}));
    let option = Some(0);
    assert!(!agree(
        &All {
            option,
            ..All::default()
        },
        &Skipping {}
    ));
}

/// Digests are in the log, and members of different releases compare them.
#[test]
fn a_digest_stays_the_same_in_every_release() {
    let value = (-1_i8, 2.5, "a longer text", Some(vec![1_u64, 2]), sets(&[5, 6]));
    let bytes = prost::Message::encode_to_vec(&digest(&value));
    assert_eq!(hash_bytes(&bytes), 16_032_853_290_008_685_256);
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Ban { address: IpAddr },
    Store { bytes: Vec<u8> },
}

#[test]
fn what_cannot_be_read_back_is_refused() {
    let address = IpAddr::from([10, 0, 0, 1]);
    let refusal = encode(&Tagged::Ban { address }).unwrap_err().to_string();
    assert!(refusal.contains("Tagged` cannot be deserialized"), "{refusal}");
    let refusal = encode(&Some(None::<u8>)).unwrap_err().to_string();
    assert!(refusal.contains("Some(None)"), "{refusal}");
    encode(&(address, Some(Some(1)), f64::NAN, HashSet::from([1, 2, 3]))).unwrap();
}

#[test]
fn bytes_take_their_own_size_where_serde_can_read_that() {
    let bytes = vec![200_u8; 1000];
    let encoded = encode(&bytes).unwrap();
    assert_eq!(encoded.len(), 1003);
    assert_eq!(rmp_serde::from_slice::<Vec<u8>>(&encoded).unwrap(), bytes);
    decode_whole::<Tagged>(&encode(&Tagged::Store { bytes }).unwrap()).unwrap();
}

#[derive(Debug, Serialize, Deserialize)]
enum Old {
    Hold { seat: String, guests: Vec<OldGuest> },
    Batch(Vec<Old>),
    Price(BTreeMap<IpAddr, u8>, Option<OldGuest>),
    Clear,
}

#[derive(Debug, Serialize, Deserialize)]
struct OldGuest {
    name: String,
}

#[derive(Serialize, Deserialize)]
enum New {
    Hold { seat: String, guests: Vec<NewGuest> },
    Batch(Vec<New>),
    Price(BTreeMap<IpAddr, u32>, Option<NewGuest>),
    Clear,
    Swap,
}

#[derive(Serialize, Deserialize)]
struct NewGuest {
    name: String,
    #[serde(default)]
    age: u8,
}

#[derive(Serialize, Deserialize)]
struct Renamed {
    #[serde(alias = "name")]
    called: String,
}

fn new_guest(name: &str, age: u8) -> NewGuest {
    let name = name.to_owned();
    NewGuest { name, age }
}

fn hold(age: u8) -> New {
    let seat = "A1".to_owned();
    let guests = vec![new_guest("ann", age)];
    New::Hold { seat, guests }
}

#[test]
fn a_shape_refuses_exactly_what_its_type_cannot_read_whole() {
    let shape = Shape::of::<Old>();
    assert!(shape.is_complete() && !Shape::of::<Tagged>().is_complete());
    let price = |price| [(IpAddr::from([10, 0, 0, 1]), price)].into();
    let guest = |age| Some(new_guest("", age));
    for (command, expected) in [
        (hold(0), None),
        (New::Clear, None),
        (New::Price(price(255), guest(0)), None),
        (hold(7), Some("the field `age`")),
        (
            New::Batch(vec![New::Batch(vec![hold(7)])]),
            Some("the field `age`"),
        ),
        (New::Price(price(1), guest(7)), Some("the field `age`")),
        (New::Price(price(256), None), Some("an integer of a wider type")),
        (New::Swap, Some("the variant `Swap`")),
    ] {
        let bytes = encode(&command).unwrap();
        let misfit = shape.misfit(&parse(&bytes).unwrap(), Blank::Empty);
        assert_eq!(misfit.as_deref(), expected, "{}", describe(&bytes));
        assert_eq!(
            decode_whole::<Old>(&bytes).is_ok(),
            expected.is_none(),
            "{}",
            describe(&bytes)
        );
        assert_eq!(
            Shape::of::<New>().misfit(&parse(&bytes).unwrap(), Blank::Empty),
            None
        );
    }
}

#[test]
fn some_zero_is_not_an_empty_field() {
    #[derive(Serialize, Deserialize)]
    struct Guest {
        name: String,
        seat: Option<u8>,
    }
    for (seat, is_known) in [(None, true), (Some(0), false), (Some(1), false)] {
        let name = "ann".to_owned();
        let guest = Guest { name, seat };
        let bytes = encode(&guest).unwrap();
        let blank = Summary::whole(&guest).blank;
        assert_eq!(decode_except::<OldGuest>(&bytes, blank).is_ok(), is_known);
        let misfit = Shape::of::<OldGuest>().misfit(&parse(&bytes).unwrap(), blank);
        assert_eq!(misfit.is_none(), is_known);
    }
}

#[test]
fn two_types_are_compared_in_the_fields_that_both_have() {
    fn beside_old(guest: impl Serialize) -> String {
        let old = Summary::by_field(&vec![OldGuest { name: "ann".into() }]).fields;
        let new = Summary::by_field(&vec![guest]).fields;
        let found = [
            fields::differing(&new, &old),
            fields::unmatched(&new, &old),
            fields::lost(&old, &new),
        ];
        found.map(|name| name.unwrap_or("-")).join(" ")
    }
    assert_eq!(beside_old(new_guest("ann", 0)), "- - -");
    assert_eq!(beside_old(new_guest("ann", 7)), "- age -");
    assert_eq!(beside_old(new_guest("bob", 0)), "name - -");
    assert_eq!(beside_old(Renamed { called: "ann".into() }), "- called -");
    assert_eq!(beside_old(()), "- - name");
}

#[test]
fn a_value_that_would_arrive_as_another_is_refused_with_its_field() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Loose {
        Get { key: u8 },
        Set { key: u8, value: u8 },
        Text(String),
        Blob(std::ffi::CString),
    }
    #[derive(Serialize, Deserialize)]
    struct Call<T> {
        what: T,
    }
    fn refusal(what: impl Serialize + DeserializeOwned) -> String {
        encode(&Call { what }).unwrap_err().0
    }
    assert!(refusal(Loose::Set { key: 1, value: 0 }).contains("in `what.value`"));
    assert!(refusal(Loose::Blob(c"a".into())).contains("in `what`"));
    assert!(refusal(Some(())).contains("in `what`"));
    let address = IpAddr::from([10, 0, 0, 1]);
    assert!(refusal(Tagged::Ban { address }).contains("in `what`"));
    assert!(
        agree(&"-0.00", &"0.00"),
        "decimal types read the one as the other"
    );
}

#[test]
fn an_alias_and_the_order_of_a_set_lose_nothing() {
    #[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
    enum Item {
        Left(u8),
        Right(u8),
    }
    let name = "ann".to_owned();
    decode_whole::<Renamed>(&encode(&OldGuest { name }).unwrap()).unwrap();
    let items: HashSet<_> = (1..20).flat_map(|at| [Item::Left(at), Item::Right(at)]).collect();
    decode_whole::<HashSet<Item>>(&encode(&items).unwrap()).unwrap();
}

#[test]
fn bytes_after_a_value_are_refused() {
    assert_eq!(decode_whole::<u8>(&[1]), Ok(1));
    let error = decode_whole::<u8>(&[1, 3]).unwrap_err();
    assert_eq!(error, DecodeError::TrailingBytes);
    assert!(error.to_string().contains("sessions"));
    assert!(decode_whole::<u8>(&[1, 0xc1]).is_err());
    assert!(decode_whole::<u8>(&[1, 0xa5]).is_err());
}

#[test]
fn a_client_cannot_fill_the_stack() {
    let nested = |depth| [b"\x81\xa5Batch\x91".repeat(depth), b"\xa5Clear".to_vec()].concat();
    decode_untrusted::<Old>(&nested(40)).unwrap();
    assert!(
        decode_untrusted::<Old>(&nested(60_000))
            .unwrap_err()
            .to_string()
            .contains("depth")
    );
}

#[test]
fn a_type_without_an_inside_has_a_shape() {
    #[derive(Deserialize)]
    struct Endless(#[allow(dead_code)] Option<Box<Endless>>);
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Nameless(#[allow(dead_code)] Vec<(Nameless, Nameless)>);
    assert_eq!(
        Shape::of::<Endless>().misfit(&parse(&[1]).unwrap(), Blank::Empty),
        None
    );
    assert!(!Shape::of::<Nameless>().is_complete());
}

proptest! {
    #[test]
    fn no_change_of_a_command_or_of_a_shape_makes_a_panic(changes: Vec<(usize, u8)>) {
        let changed = |mut bytes: Vec<u8>| {
            for (at, byte) in changes.iter().take(3) {
                let at = at % bytes.len();
                bytes[at] = *byte;
            }
            bytes
        };
        let command = changed(encode(&New::Batch(vec![hold(1), New::Clear])).unwrap());
        let shape = decode(&changed(Shape::of::<Old>().encode())).unwrap_or_else(|_| Shape::of::<Old>());
        let _ = (decode_whole::<Old>(&command), describe(&command));
        let _ = parse(&command).map(|value| shape.misfit(&value, Blank::Empty));
    }
}
