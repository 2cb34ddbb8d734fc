//! The slots of a Redis Cluster, each of which belongs to one server.

use std::sync::LazyLock;

/// The number of slots.
pub(crate) const SLOTS: u16 = 16_384;

/// The number of a slot.
pub(crate) type Slot = u16;

/// Returns the slot of a key.
pub(crate) fn slot_of(name: &str) -> Slot {
    crc16(hash_tag(name)) % SLOTS
}

/// Returns the part of a name that decides its slot: that in braces, if there is one.
pub(crate) fn hash_tag(name: &str) -> &str {
    let tagged = name.split_once('{').and_then(|(_, rest)| rest.split_once('}')).map(|(tag, _)| tag);
    tagged.filter(|tag| !tag.is_empty()).unwrap_or(name)
}

/// Returns a tag in this slot.
pub(crate) fn tag_in(slot: Slot) -> String {
    /// The 14 bits of a number as four letters, which puts each number in another slot.
    fn letters(number: u16) -> String {
        [12, 8, 4, 0].map(|shift| char::from(b'@' + (number >> shift & 15) as u8)).iter().collect()
    }

    static NUMBERS: LazyLock<Vec<u16>> = LazyLock::new(|| {
        let mut numbers = vec![0; SLOTS.into()];
        (0..SLOTS).for_each(|number| numbers[usize::from(crc16(&letters(number)) % SLOTS)] = number);
        numbers
    });
    letters(NUMBERS[usize::from(slot)])
}

/// CRC-16/XMODEM.
fn crc16(text: &str) -> u16 {
    text.bytes().fold(0, |crc, byte| {
        (0..8).fold(crc ^ u16::from(byte) << 8, |crc, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_a_tag() {
        assert!((0..SLOTS).all(|slot| slot_of(&tag_in(slot)) == slot));
    }

    #[test]
    fn slot_is_that_of_the_part_in_braces() {
        // The examples of the specification of Redis Cluster.
        assert_eq!(crc16("123456789"), 0x31C3);
        assert_eq!(slot_of("{user1000}.following"), slot_of("{user1000}.followers"));
        assert_eq!(slot_of("foo{}{bar}"), crc16("foo{}{bar}") % SLOTS);
        assert_eq!(slot_of("foo{{bar}}zap"), slot_of("{bar"));
        assert_eq!(slot_of("foo{bar}{zap}"), slot_of("bar"));
    }
}
