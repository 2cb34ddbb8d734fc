//! Values that a codec of a group can hold, and those that it cannot.

use std::{collections::BTreeMap, convert::Infallible, fmt::Debug};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use tokio::time::sleep;
use tower_singleflight::{
    Group,
    backend::Memory,
    codec::{Codec, Json, Postcard},
    group::Source,
};

use crate::http::support::secs;

trait Value: Clone + Debug + Send + Sync + Serialize + DeserializeOwned + 'static {}
impl<T: Clone + Debug + Send + Sync + Serialize + DeserializeOwned + 'static> Value for T {}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Unit;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Newtype<T>(T);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Pair<T>(u8, T);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Struct<T> {
    field: T,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Variant<T> {
    Unit,
    Newtype(T),
    Tuple(u8, T),
    Struct { field: T },
}

/// Runs work that returns `value`. Returns the hit of a later caller on another replica, if there is one.
async fn hit<T: Value>(codec: impl Codec<T> + Copy, value: T) -> Option<T> {
    let memory = Memory::new();
    let [one, other] =
        [memory.replica(), memory].map(|memory| Group::with_codec(memory, "values", codec).ttl(secs(60)));
    let work = move || async { Ok::<_, Infallible>(value) };
    one.run(1, work.clone()).await.unwrap();
    sleep(secs(1)).await;

    let later = other.run_with_source(1, work).await.unwrap();
    matches!(later.source, Source::Hit { .. }).then_some(later.value)
}

/// Compares the debug output, in which NaN equals itself.
async fn assert_exact<T: Value>(codec: impl Codec<T> + Copy, value: T) {
    assert_eq!(format!("{:?}", hit(codec, value.clone()).await), format!("{:?}", Some(value)));
}

async fn assert_only_postcard_holds<T: Value>(value: T) {
    let changed = hit(Json, value.clone()).await;
    assert!(changed.is_none(), "{value:?} was cached as {changed:?}");
    assert!(Json.encode(&value).is_err(), "{value:?} was encoded");
    assert_exact(Postcard, value).await;
}

/// Fails if a float is parsed to its neighbour.
#[tokio::test(start_paused = true)]
async fn floats_are_exact_on_a_hit() {
    let mut random = StdRng::seed_from_u64(1);
    let mut floats = vec![(-0.0, -0.0), (f64::MAX, f32::MAX), (5e-324, 1e-45), (0.1 + 0.2, 7.038_531e-26)];
    floats.extend((0..1000).map(|_| (random.random::<f64>() * 1000.0, random.random::<f32>() * 1000.0)));
    floats.extend((0..1000).map(|_| (f64::from_bits(random.random()), f32::from_bits(random.random()))));
    floats.retain(|(double, single)| double.is_finite() && single.is_finite());

    let bits = |(double, single): &(f64, f32)| (double.to_bits(), single.to_bits());
    for hits in [hit(Json, floats.clone()).await, hit(Postcard, floats.clone()).await] {
        let hits = hits.expect("floats are cached");
        let changed = floats.iter().zip(&hits).filter(|(float, hit)| bits(float) != bits(hit)).count();
        assert_eq!((changed, hits.len()), (0, floats.len()));
    }
}

/// Fails if an `f32` changes because serde buffers it as an `f64`.
#[tokio::test(start_paused = true)]
async fn f32_in_tagged_enum_is_exact_on_a_hit() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Shape {
        Circle { radius: f32 },
    }

    assert_exact(Json, [0.1, 7.038_531e-26, -7.038_531e-26].map(|radius| Shape::Circle { radius })).await;
}

/// Fails if a value that JSON writes as `null` comes back as `None`.
#[tokio::test(start_paused = true)]
async fn json_refuses_values_that_it_would_change() {
    assert_only_postcard_holds(Some(f64::NAN)).await;
    assert_only_postcard_holds(Some(f64::INFINITY)).await;
    assert_only_postcard_holds(Some(f32::NEG_INFINITY)).await;
    assert_only_postcard_holds(f32::NAN).await;
    assert_only_postcard_holds(Some(None::<u8>)).await;
    assert_only_postcard_holds(Some(Some(None::<u8>))).await;
    assert_only_postcard_holds(Some(())).await;
    assert_only_postcard_holds(Some(Unit)).await;
    assert_only_postcard_holds(Some(Newtype(None::<u8>))).await;
    assert_only_postcard_holds(BTreeMap::from([((1, 2), 3)])).await;
    assert!(Json.encode(&Some(serde_json::Value::Null)).is_err());
}

/// Fails if the check skips a kind of container.
#[tokio::test(start_paused = true)]
async fn json_refuses_such_values_at_any_depth() {
    let lost = Some(f64::NAN);
    assert_only_postcard_holds(vec![None, lost]).await;
    assert_only_postcard_holds((1, lost)).await;
    assert_only_postcard_holds(Pair(1, lost)).await;
    assert_only_postcard_holds(Newtype(lost)).await;
    assert_only_postcard_holds(Struct { field: lost }).await;
    assert_only_postcard_holds(BTreeMap::from([(1, lost)])).await;
    assert_only_postcard_holds(Variant::Newtype(lost)).await;
    assert_only_postcard_holds(Variant::Tuple(1, lost)).await;
    assert_only_postcard_holds(Variant::Struct { field: lost }).await;
    assert_only_postcard_holds(Some(vec![Struct { field: Variant::Newtype(Some(())) }])).await;
}

/// Fails if a harmless `null` turns caching off.
#[tokio::test(start_paused = true)]
async fn json_holds_unambiguous_nulls() {
    let none = None::<u8>;
    assert_exact(Json, (none, (), Unit, Some(Some(1)), Some("null".to_owned()), u128::MAX, i128::MIN)).await;
    assert_exact(Json, (Some(vec![none]), Some((none,)), Some(Pair(1, ())), Some(Struct { field: none }))).await;
    assert_exact(Json, vec![Some(Variant::Unit), Some(Variant::Newtype(none)), Some(Variant::Tuple(1, none))]).await;
    assert_exact(Json, (Some(BTreeMap::from([(1, none)])), Some(Variant::Struct { field: none }))).await;
}

/// The usual way to tell an absent field from `null`.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Patch {
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    age: Option<Option<u8>>,
}

fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<u8>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// Fails if `Some(None)` is refused although its type reads it back.
#[tokio::test(start_paused = true)]
async fn json_holds_nested_option_that_its_type_restores() {
    assert_exact(Json, [None, Some(None), Some(Some(7))].map(|age| Patch { age })).await;
}

/// Fails if the bytes of the next field are read in place of an omitted one.
#[test]
fn postcard_refuses_omitted_field() {
    let error = Postcard.encode(&vec![Patch { age: None }]).unwrap_err();
    assert!(error.to_string().contains("skip_serializing_if"), "{error}");
}

/// Fails if one format is taken for the other: in postcard, the number 55 is the digit `7`.
#[test]
fn codecs_refuse_foreign_bytes() {
    for number in 0..=u8::MAX {
        assert!(Codec::<u8>::decode(&Json, Postcard.encode(&number).unwrap()).is_err());
        assert!(Codec::<u8>::decode(&Postcard, Json.encode(&number).unwrap()).is_err());
    }
    assert!(Codec::<u8>::decode(&Postcard, Postcard.encode(&(1_u8, 2_u8)).unwrap()).is_err());
}

/// Fails if the stored bytes change, which other replicas read.
#[test]
fn codecs_keep_their_formats() {
    let value = Struct { field: (300_u16, None::<u8>, 0.5_f32) };
    assert_eq!(Json.encode(&value).unwrap(), r#"{"field":[300,null,0.5]}"#);
    assert_eq!(Postcard.encode(&value).unwrap()[..], [0xFF, 0xAC, 2, 0, 0, 0, 0, 0x3F]);
}
