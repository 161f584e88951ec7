use proptest::prelude::*;

use super::*;
use crate::{
    HashHint, MAX_VALUE_BYTES, Output, SecretKey, Signer as _, Spreader, UnsignedEntry, child_key,
};

const ADMIN: SecretKey = SecretKey::from_bytes([1; 32]);
const ALICE: SecretKey = SecretKey::from_bytes([2; 32]);
const NODE: SecretKey = SecretKey::from_bytes([3; 32]);

fn guarded() -> Record {
    Record::new([ADMIN.public()].into())
}

fn draft(key: &str, number: u64, value: Option<&str>) -> UnsignedEntry {
    UnsignedEntry {
        key: key.to_owned(),
        number,
        value: value.map(str::to_owned),
        ..UnsignedEntry::default()
    }
}

fn grant(number: u64, role: Role, expires: Option<u64>, is_revoked: bool) -> UnsignedEntry {
    let grant = Grant {
        name: "alice".to_owned(),
        role,
        expires,
        is_revoked,
    };
    draft(
        &Grant::key(&ALICE.public()),
        number,
        Some(&serde_json::to_string(&grant).unwrap()),
    )
}

fn with_operator() -> Record {
    let mut record = guarded();
    offer(
        &mut record,
        grant(1, Role::Operator, Some(100), false).sign(&ADMIN),
    )
    .unwrap();
    record
}

fn offer(record: &mut Record, entry: Arc<Entry>) -> Result<(), Refusal> {
    record
        .apply(0, vec![entry])
        .refused
        .pop()
        .map_or(Ok(()), |(_, why)| Err(why))
}

fn value<'a>(record: &'a Record, key: &str) -> Option<&'a str> {
    record.get(key)?.body.value.as_deref()
}

/// Returns the number of pages.
fn pull(into: &mut Record, from: &Record) -> usize {
    let mut after = None;
    for pages in 1.. {
        let page = from.page(&into.pull(after));
        assert!(serde_json::to_string(&page).unwrap().len() < 256 * 1024);
        after = page.entries.last().map(|entry| entry.body.key.clone());
        into.apply(0, page.entries);
        if !page.has_more {
            return pages;
        }
    }
    unreachable!()
}

#[test]
fn each_role_writes_only_its_entries() {
    let (mut record, block) = (guarded(), || draft("block/a", 5, Some("1")));
    assert_eq!(
        offer(&mut record, block().sign(&NODE)),
        Err(Refusal::NoRole)
    );
    offer(
        &mut record,
        grant(1, Role::Viewer, None, false).sign(&ADMIN),
    )
    .unwrap();
    assert_eq!(
        offer(&mut record, block().sign(&ALICE)),
        Err(Refusal::NoRole)
    );
    offer(&mut record, grant(2, Role::Admin, None, false).sign(&ADMIN)).unwrap();
    assert_eq!(record.role_of(0, &ALICE.public()), Some(Role::Operator));
    assert_eq!(offer(&mut record, block().sign(&ALICE)), Ok(()));
    let own_grant = grant(3, Role::Operator, None, false).sign(&ALICE);
    assert_eq!(offer(&mut record, own_grant), Err(Refusal::NoRole));
    assert_eq!(
        offer(&mut Record::new(BTreeSet::new()), block().sign(&NODE)),
        Ok(())
    );
}

#[test]
fn every_field_is_signed() {
    let changes: [fn(&mut Entry); 7] = [
        |it| it.body.key.push('x'),
        |it| it.body.number += 1,
        |it| it.body.value = None,
        |it| it.body.until = Some(9),
        |it| it.body.delegate = Some(NODE.public()),
        |it| it.body.via.push('x'),
        |it| it.author = ADMIN.public(),
    ];
    for change in changes {
        let mut entry = draft("block/a", 5, Some("")).sign(&ALICE);
        change(Arc::make_mut(&mut entry));
        assert_eq!(offer(&mut with_operator(), entry), Err(Refusal::Forged));
    }
}

#[test]
fn a_replay_brings_nothing_back() {
    let (mut record, written) = (with_operator(), draft("block/a", 5, Some("1")).sign(&ALICE));
    offer(&mut record, Arc::clone(&written)).unwrap();
    let mut away = record.clone();
    offer(&mut record, draft("block/a", 6, None).sign(&ALICE)).unwrap();
    record.expire(u64::MAX - 1);
    assert_eq!(offer(&mut record, written), Err(Refusal::Outdated));
    pull(&mut record, &away);
    pull(&mut away, &record);
    assert_eq!(
        [value(&record, "block/a"), value(&away, "block/a")],
        [None; 2]
    );
}

#[test]
fn an_expired_key_keeps_only_earlier_entries() {
    let mut record = with_operator();
    assert_eq!(
        offer(&mut record, draft("block/a", 99, Some("1")).sign(&ALICE)),
        Ok(())
    );
    assert_eq!(
        offer(&mut record, draft("block/b", 100, Some("1")).sign(&ALICE)),
        Err(Refusal::NoRole)
    );
    assert_eq!(record.role_of(100, &ALICE.public()), None);
}

#[test]
fn a_revoked_key_cannot_even_backdate() {
    for mut record in [with_operator(), Record::new(BTreeSet::new())] {
        offer(&mut record, draft("block/a", 5, Some("1")).sign(&ALICE)).unwrap();
        offer(
            &mut record,
            grant(9, Role::Operator, None, true).sign(&ADMIN),
        )
        .unwrap();
        assert_eq!((record.get("block/a"), record.dormant().count()), (None, 0));
        assert_eq!(
            offer(&mut record, draft("block/b", 2, Some("1")).sign(&ALICE)),
            Err(Refusal::Revoked)
        );
    }
}

#[test]
fn children_need_their_parents_delegate() {
    let mut record = with_operator();
    let child = || draft(&child_key("job/1", "files"), 1, Some("1"));
    let job = UnsignedEntry {
        delegate: Some(NODE.public()),
        until: Some(50),
        ..draft("job/1", 5, Some("1"))
    };
    assert_eq!(
        offer(&mut record, child().sign(&NODE)),
        Err(Refusal::Orphan)
    );
    offer(&mut record, job.clone().sign(&ALICE)).unwrap();
    assert_eq!(
        offer(&mut record, child().sign(&ADMIN)),
        Err(Refusal::Orphan)
    );
    offer(&mut record, child().sign(&NODE)).unwrap();
    let mut expired = record.clone();
    assert!(!expired.expire(49) && expired.expire(50));
    assert_eq!(expired.hash(), with_operator().hash());
    offer(
        &mut record,
        UnsignedEntry {
            number: 6,
            value: None,
            ..job
        }
        .sign(&ALICE),
    )
    .unwrap();
    assert_eq!(record.starting_with("job/").count(), 1);
}

#[test]
fn entries_outlast_a_lost_admin_key() {
    let mut record = with_operator();
    offer(&mut record, draft("block/a", 5, Some("1")).sign(&ALICE)).unwrap();
    record.set_admins(0, [NODE.public()].into());
    assert_eq!(
        (record.hash(), record.dormant().count()),
        (guarded().hash(), 2)
    );
    let mut restarted = Record::new([NODE.public()].into());
    restarted.restore(0, record.stored().cloned().collect());
    offer(
        &mut restarted,
        grant(2, Role::Operator, None, false).sign(&NODE),
    )
    .unwrap();
    assert_eq!(
        (value(&restarted, "block/a"), restarted.dormant().count()),
        (Some("1"), 0)
    );
}

#[test]
fn a_full_record_still_takes_revocations() {
    let (mut record, long) = (with_operator(), "\"".repeat(MAX_VALUE_BYTES));
    let fill = |index| draft(&format!("setting/{index}"), 5, Some(&long)).sign(&ALICE);
    record.restore(0, (1000..1130).map(fill).collect());
    assert_eq!(offer(&mut record, fill(9999)), Err(Refusal::Full));
    let page = record.page(&guarded().pull(None));
    assert!(page.has_more && serde_json::to_string(&page).unwrap().len() < 250 * 1024);
    offer(
        &mut record,
        grant(9, Role::Operator, None, true).sign(&ADMIN),
    )
    .unwrap();
    assert_eq!(record.stored().count(), 1);
}

#[test]
fn a_pull_sends_only_differing_buckets() {
    let mut record = with_operator();
    let entry = |index| draft(&format!("block/{index}"), 5, Some("1")).sign(&ALICE);
    record.restore(0, (0..700).map(entry).collect());
    let mut copy = guarded();
    assert_eq!((pull(&mut copy, &record), copy.hash()), (3, record.hash()));
    offer(&mut record, entry(700)).unwrap();
    assert!((1..12).contains(&record.page(&copy.pull(None)).entries.len()));
}

#[test]
fn records_that_never_agree_stop_pulling() {
    let mut records = [with_operator(), Record::new([NODE.public()].into())];
    offer(&mut records[1], draft("block/a", 5, Some("1")).sign(&NODE)).unwrap();
    let (now, peers) = (
        dfnode_gossip::Now::from_micros(0),
        [ADMIN, NODE].map(|it| it.public().peer()),
    );
    let mut spreaders = [0, 1].map(|side| Spreader::new(now, &records[side], 1));
    spreaders[0].handle_timeout(now, &peers[1..]);
    let mut pulls = 0;
    for side in (0..20).map(|turn| turn % 2) {
        while let Some(output) = spreaders[side].poll_output() {
            match output {
                Output::Hint(_, hint) => {
                    let hint = HashHint::decode(&hint.encode()).unwrap();
                    spreaders[1 - side].handle_hint(now, &records[1 - side], peers[side], hint);
                }
                Output::Pull(from, pull) => {
                    pulls += 1;
                    let page = records[1 - side].page(&pull);
                    assert!(
                        records[side]
                            .apply(0, page.entries.clone())
                            .accepted
                            .is_empty()
                    );
                    spreaders[side].handle_page(now, &records[side], from, Some(&page));
                }
            }
        }
    }
    assert_eq!(pulls, 2);
}

#[test]
fn an_entry_keeps_its_bytes() {
    let entry = UnsignedEntry {
        until: Some(9),
        delegate: Some(NODE.public()),
        via: "root on a".to_owned(),
        ..draft("job/1", 5, Some("{}"))
    };
    let text = serde_json::to_string(&entry.sign(&ADMIN)).unwrap();
    assert_eq!(text, include_str!("entry.json").trim());
    let mut record = guarded();
    offer(&mut record, serde_json::from_str(&text).unwrap()).unwrap();
    assert_eq!(
        hex::encode(record.hash()),
        "4d7b0f4e31f95468efb5c8b301a74e2f"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Three nodes write apart, with grants and revocations among the writes, and then pull from each other.
    #[test]
    fn all_orders_of_writes_converge(writes in prop::collection::vec((0..3_usize, 0..6_u8, 0..3_usize, 1..9_u64), 0..24)) {
        let mut records = [with_operator(), with_operator(), with_operator()];
        for (node, kind, author, number) in writes {
            let write = match kind {
                0 => grant(number, Role::Operator, None, number % 2 == 0),
                1 => draft("block/a", number, None),
                2 => draft("block/a", number, Some("1")),
                3 => draft("job/1", number, None),
                4 => UnsignedEntry { delegate: Some(NODE.public()), ..draft("job/1", number, Some("1")) },
                _ => draft(&child_key("job/1", "files"), number, Some("1")),
            };
            records[node].apply(0, vec![write.sign(&[ADMIN, ALICE, NODE][author])]);
        }
        for step in 0..12 {
            let from = records[(step + 1) % 3].clone();
            pull(&mut records[step % 3], &from);
        }
        for record in &records {
            prop_assert!(record.starting_with("").eq(records[0].starting_with("")));
            prop_assert_eq!(record.hash(), records[0].hash());
        }
    }
}

fn share_of(host: &SecretKey, slot: usize, value: &str) -> UnsignedEntry {
    let key = format!("{}{slot}", shares_of(&host.public()));
    UnsignedEntry {
        until: Some(9),
        ..draft(&key, 1, Some(value))
    }
}

#[test]
fn a_host_writes_only_its_own_expiring_shares() {
    let mut record = guarded();
    let lasting = UnsignedEntry {
        until: None,
        ..share_of(&NODE, 0, "1")
    };
    for refused in [share_of(&ALICE, 0, "1"), lasting] {
        assert_eq!(
            offer(&mut record, refused.sign(&NODE)),
            Err(Refusal::NoRole)
        );
    }
    assert_eq!(
        offer(&mut record, share_of(&NODE, 0, "1").sign(&NODE)),
        Ok(())
    );
    offer(&mut record, grant(1, Role::Viewer, None, true).sign(&ADMIN)).unwrap();
    let revoked = share_of(&ALICE, 0, "1").sign(&ALICE);
    assert_eq!(offer(&mut record, revoked), Err(Refusal::Revoked));
}

#[test]
fn jobs_and_shares_leave_the_operators_their_room() {
    let (mut record, value) = (guarded(), "1".repeat(MAX_VALUE_BYTES));
    let entry = |key: &str| draft(key, 1, Some(&value)).sign(&ADMIN);
    for (kind, budget) in [
        ("job", BudgetCategory::Jobs),
        ("share", BudgetCategory::Shares),
    ] {
        let model = entry(&format!("{kind}/new"));
        let copy = |number| {
            let mut copy = Arc::clone(&model);
            Arc::make_mut(&mut copy).body.key = format!("{kind}/{number}");
            copy
        };
        record.restore(0, (0..budget.limit() / MAX_VALUE_BYTES).map(copy).collect());
        assert_eq!(record.check_room(&[copy(0)]), Ok(()));
        assert_eq!(record.check_room(&[copy(9999)]), Err(budget));
        assert_eq!(offer(&mut record, model), Ok(()), "a member has written it");
    }
    let others = ["access/a", "block/a", "removal/a", "setting/a"].map(entry);
    assert_eq!(record.check_room(&others), Ok(()));
}

#[test]
fn overfull_records_agree_and_lose_nothing() {
    let value = "1".repeat(MAX_VALUE_BYTES);
    let key = |number| format!("setting/{number:03}");
    let [mut one, mut other] = [0, 1].map(|side| {
        let mut record = guarded();
        let entry = |it| draft(&key(2 * it + side), 1, Some(&value)).sign(&ADMIN);
        record.restore(0, (0..70).map(entry).collect());
        record
    });
    for is_over in [true, false] {
        pull(&mut one, &other);
        pull(&mut other, &one);
        assert_eq!(one.hash(), other.hash());
        assert_eq!(one.starting_with("").count() < 140, is_over);
        let ends = (0..20).map(|it| draft(&key(it), 2, None).sign(&ADMIN));
        other.apply(0, ends.collect());
    }
}

#[test]
fn a_wrong_clock_destroys_no_entry() {
    let mut record = guarded();
    let share = UnsignedEntry {
        delegate: Some(NODE.public()),
        ..share_of(&NODE, 0, "1")
    };
    let child = draft(&child_key(&share.key, "feed"), 1, Some("1"));
    record.apply(0, vec![share.sign(&NODE), child.sign(&NODE)]);
    let before = record.hash();
    assert!(record.expire(1000) && !record.expire(2000));
    let mut restarted = guarded();
    restarted.restore(2000, record.stored().cloned().collect());
    assert_eq!(restarted.hash(), guarded().hash());
    assert_eq!(restarted.dormant().count(), 0);
    assert!(restarted.expire(8));
    assert_eq!(restarted.hash(), before);
    record.forget(2000, |entry| entry.body.until.is_some());
    assert_eq!(record.stored().count(), 0);
}

#[test]
fn a_preheater_writes_only_preheats() {
    for mut record in [guarded(), Record::new(BTreeSet::new())] {
        let granted = grant(1, Role::Preheater, Some(100), false);
        offer(&mut record, granted.sign(&ADMIN)).unwrap();
        let mut write = |key, number, value, until| {
            let draft = UnsignedEntry {
                until,
                ..draft(key, number, value)
            };
            offer(&mut record, draft.sign(&ALICE))
        };
        let (own, preheat, end) = ("job/12345678", Some(r#"{"is_pin":false}"#), Some(999));
        for (key, number, value, until) in [
            ("job/123456789", 5, preheat, end),
            ("job/012345678", 5, preheat, end),
            ("block/a", 5, preheat, end),
            (own, 100, preheat, end),
            (own, 5, preheat, None),
            (own, 5, None, end),
            (own, 5, Some(r#"{"is_pin":true}"#), end),
            (own, 5, Some(r#"{"is_exported":true}"#), end),
            (own, 5, Some(r#"{"ends":[]}"#), end),
            (own, 5, Some("[[],[],true]"), end),
        ] {
            let outcome = write(key, number, value, until);
            assert_eq!(outcome, Err(Refusal::NoRole), "{key} {value:?}");
        }
        assert_eq!(write(own, 5, preheat, end), Ok(()));
    }
}

#[test]
fn grants_keep_their_bytes() {
    let stored = |role| grant(1, role, Some(7), false).value.unwrap();
    assert_eq!(
        stored(Role::Viewer),
        r#"{"name":"alice","role":"viewer","expires":7,"is_revoked":false}"#
    );
    assert_eq!(
        stored(Role::Preheater),
        r#"{"name":"alice","role":"viewer","expires":0,"is_revoked":false,"preheater":{"expires":7}}"#
    );
}
