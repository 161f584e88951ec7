//! The format of entries, their bounds, and whom they count for.

use std::fs;

use dfnode_node::get::Caller;
use dfnode_node::ops::Principal;
use dfnode_tracker::{TaskId, VersionId};
use tempfile::TempDir;

use super::cache_match::EntryVisibility;
use super::entry::{EntryKey, EntryKind, Item, Provenance};
use super::entry_store::EntryStore;
use super::named_versions::counts_for_operators;

fn shelf() -> (TempDir, EntryStore) {
    let folder = tempfile::tempdir().unwrap();
    let shelf = EntryStore::new(folder.path().join("catalogue"));
    (folder, shelf)
}

fn head(name: &str, form: EntryKind) -> EntryKey {
    EntryKey::new(name.to_owned(), form, &Provenance::default())
}

fn item(path: &str) -> Item {
    Item {
        path: path.to_owned(),
        length: 5,
        tasks: vec![TaskId::from_bytes([1; 32])],
        outdated: Some(VersionId::from_bytes([2; 32])),
        is_optional: false,
    }
}

fn whole(shelf: &EntryStore, name: &str) -> Option<Vec<Item>> {
    let mut items = shelf.named(name).first()?.items();
    let all = items.by_ref().collect();
    items.is_whole.then_some(all)
}

#[test]
fn only_all_stored_bytes_make_a_listing() {
    let (_folder, shelf) = shelf();
    shelf
        .put(&head("n", EntryKind::Listing), &[item("a")], true, 1000)
        .unwrap();
    let line =
        br#"{"name":"n","form":"listing","witness":{"source":null,"user":null,"is_public":false}}"#;
    let bytes = [
        &line[..],
        b"\n\x12\x01\x05\0\0\0\0\0\0\0\x01\0a",
        &[1; 32],
        &[2; 32],
        b"\xff",
    ]
    .concat();
    let path = shelf.named("n").remove(0).path;
    assert_eq!(fs::read(&path).unwrap(), bytes);
    assert_eq!(whole(&shelf, "n"), Some(vec![item("a")]));
    for length in 0..bytes.len() {
        fs::write(&path, &bytes[..length]).unwrap();
        assert_eq!(whole(&shelf, "n"), None, "{length}");
    }
}

#[test]
fn a_listing_cannot_skip_a_page() {
    let (_folder, shelf) = shelf();
    let page = |path, cursor, next| {
        shelf
            .put_page(&head("n", EntryKind::Listing), &[item(path)], cursor, next)
            .unwrap();
    };
    page("a", None, Some("2"));
    page("c", Some("3"), None);
    assert_eq!(whole(&shelf, "n"), None);
    page("b", Some("2"), Some("3"));
    page("c", Some("3"), None);
    assert_eq!(whole(&shelf, "n").unwrap(), ["a", "b", "c"].map(item));
}

#[test]
fn an_old_job_moves_no_tag_back() {
    let (_folder, shelf) = shelf();
    for (version, unix_ms) in [("first", 1000), ("pulled", 3000), ("job", 2000)] {
        shelf
            .put(
                &head("n", EntryKind::Version(version.to_owned())),
                &[],
                false,
                unix_ms,
            )
            .unwrap();
    }
    let entries = shelf.named("n");
    assert_eq!((entries.len(), entries[0].version()), (1, Some("pulled")));
}

#[test]
fn the_oldest_entries_make_room() {
    let (_folder, mut shelf) = shelf();
    shelf.max_bytes = 16 * 4096;
    for number in 0..40 {
        shelf
            .put(
                &head(&number.to_string(), EntryKind::Listing),
                &[],
                true,
                number * 1000,
            )
            .unwrap();
        assert!(shelf.all().len() <= 16);
    }
    assert!((26..40).all(|number| whole(&shelf, &number.to_string()).is_some()));
}

#[test]
fn repeated_requests_do_not_grow_an_entry() {
    let (_folder, shelf) = shelf();
    for path in ["once"].into_iter().chain(["often"; 300]) {
        shelf.add(&head("n", EntryKind::Asked), item(path)).unwrap();
    }
    let items: Vec<_> = shelf.named("n")[0].items().collect();
    assert!(items.len() < 60 && items.contains(&item("once")));
}

#[test]
fn no_user_defines_a_name_for_another() {
    for (source, user, is_public, names_source, counts) in [
        (Some("hub"), Some(8), true, false, true),
        (Some("hub"), Some(8), false, false, false),
        (Some("other"), Some(8), true, false, false),
        (None, Some(8), true, false, false),
        (Some("other"), Some(7), false, false, true),
        (Some("other"), None, true, false, true),
        (Some("other"), None, true, true, false),
    ] {
        let asker = EntryVisibility {
            who: Principal::User(Caller { uid: 7 }),
            user: 7,
            source: "hub".to_owned(),
            names_source,
            since: 0,
        };
        let witness = Provenance {
            source: source.map(str::to_owned),
            user,
            is_public,
        };
        assert_eq!(asker.believes(&witness), counts, "{witness:?}");
    }
}

#[test]
fn a_users_hub_widens_no_block() {
    let stranger = Some(rustix::process::getuid().as_raw() + 1);
    for (source, user, counts) in [
        (Some("own"), stranger, false),
        (None, stranger, false),
        (Some("hub"), stranger, true),
        (Some("own"), Some(0), true),
        (Some("own"), None, true),
    ] {
        let witness = Provenance {
            source: source.map(str::to_owned),
            user,
            is_public: true,
        };
        assert_eq!(
            counts_for_operators(&witness, Some("hub")),
            counts,
            "{witness:?}"
        );
    }
}
