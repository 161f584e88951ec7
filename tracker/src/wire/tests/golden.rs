//! Golden bytes for each message kind. Every later release must still decode them.

use super::samples::{Draw, KINDS};
use super::*;

#[test]
fn each_kind_keeps_its_released_bytes() {
    let expected: Vec<&str> = include_str!("golden.hex").lines().collect();
    assert_eq!(expected.len(), KINDS, "one line for each kind");
    for (kind, expected) in expected.into_iter().enumerate() {
        let message = Draw::new(2026 + kind as u64).message_of(kind);
        let bytes = hex::encode(encode(&message));
        assert_eq!(bytes, expected, "{} has other bytes now", message.name());
        let back = decode(&hex::decode(expected).expect("hexadecimal digits"));
        assert_eq!(back, Ok(Some(message)));
    }
}

#[test]
fn a_confirmation_keeps_its_released_bytes() {
    let confirmation = Confirmation {
        task: crate::TaskId::from_bytes([0x11; 32]),
        version: crate::VersionId::from_bytes([0x22; 32]),
        request: 7,
        earliest_us: -3,
        latest_us: -1,
        reply: Some((2, 9)),
    };
    let ids = ["11", "22"].map(|byte| byte.repeat(32)).concat();
    let bytes = hex::decode(format!("010c46000000{ids}070501010409")).expect("hexadecimal digits");
    assert_eq!(encode_confirmation(&confirmation), bytes);
    assert_eq!(decode_confirmation(&bytes), Ok(Some(confirmation)));
    assert_eq!(decode(&bytes), Ok(None));
}
