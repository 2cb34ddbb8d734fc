//! Responses of an API in JSON, as a benchmark needs them: their text repeats names, and hardly any values.

/// Common English words, so that descriptions compress about as well as real ones.
const WORDS: &str = "about after again against all along also among another any are around available back based be because been \
    before being best better between both bottle bright but by camping can care charge children clean close cold color comes complete \
    cotton cover daily dark delivery design different down dry durable each easy edge either enough every extra fabric family fast feels \
    few fine fits for found four free fresh from full garden gentle gives glass good grain great green hand handle hard has have heavy \
    high holds home hours ideal in inside into is it its just keeps kitchen large last leather left less light like little lock long \
    made make many material may metal more most mountain much natural near new next night no not now of off old on one only open or \
    order other out outdoor over own pack paper part people perfect place plastic pocket quality quick rain ready recycled red repair \
    right room round safe same season set seven shape sharp shop short side simple six size sleeve small smooth so soft solid some \
    spare steel still stone strong style summer sun sure table take than that the their them these they thin this three time to too \
    tool top travel turn two under until up use used very wall warm wash water way wear weather weight well when which while white wide \
    will wind winter with within without wood wool work year you your zip";

/// A small generator of random numbers (SplitMix64), so that each run sees the same text.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % end
    }

    fn words(&mut self, count: u64) -> String {
        let words: Vec<_> = WORDS.split_whitespace().collect();
        (0..count).map(|_| words[self.below(words.len() as u64) as usize]).collect::<Vec<_>>().join(" ")
    }
}

/// Returns a list of products of about `size` bytes.
pub fn products(size: usize, seed: u64) -> String {
    let mut random = Random(seed);
    let mut json = String::from(r#"{"products":["#);
    while json.len() < size - 100 {
        let separator = if json.ends_with('[') { "" } else { "," };
        let (id, name, words) = (random.below(u64::MAX), random.words(3), 8 + random.below(20));
        let (description, price, stock) = (random.words(words), random.below(100_000), random.below(500));
        let (category, rating) = (random.words(1), random.below(50));
        let (month, day, second) = (1 + random.below(12), 1 + random.below(28), random.below(60));
        json += &format!(r#"{separator}{{"id":"{id:016x}","name":"{name}","description":"{description}","#);
        json +=
            &format!(r#""price":{{"amount":{}.{:02},"currency":"EUR"}},"stock":{stock},"#, price / 100, price % 100);
        json += &format!(r#""rating":{}.{},"category":"{category}","#, rating / 10, rating % 10);
        json += &format!(r#""image":"https://images.example.com/products/{id:016x}/large.jpg","#);
        json += &format!(r#""updatedAt":"2026-{month:02}-{day:02}T08:15:{second:02}Z"}}"#);
    }
    json.push_str("]}");
    json
}
