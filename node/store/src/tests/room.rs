//! Reservations and eviction.

use std::time::Duration;

use dfnode_base::ambient;
use tokio::time::sleep;

use super::*;
use crate::ReservationScope;

#[tokio::test]
async fn a_spare_copy_goes_first_until_its_fourth_use() {
    let folder = tempfile::tempdir().unwrap();
    let Opened { store, .. } = open(folder.path());
    let (original, copy, small) = (task(1), task(2), meta(Some(SIXTEEN), "\"1\""));
    let set_idle = |task, seconds: u64| {
        let at_ms = ambient::unix_millis() - seconds * 1000;
        store.inner().catalog().set_used_at_ms(task, at_ms);
    };
    store
        .reserve(original, &small, About::default())
        .await
        .unwrap();
    store.make_regular(original);
    store.note_copied(original);
    set_idle(original, 100);
    // The second round has two uses.
    for (round, evicted) in [copy, copy, original].into_iter().enumerate() {
        store.reserve(copy, &small, About::default()).await.unwrap();
        store.note_copied(copy);
        if round == 1 {
            set_idle(copy, 10);
            drop(store.pin(copy));
        }
        set_idle(copy, 10);
        let expired = store.inner().catalog().unused_since(ambient::unix_millis());
        assert_eq!(expired, [original, copy]);
        assert!(store.inner().evict_one());
        assert!(store.progress(evicted).is_none(), "round {round}");
    }
}

#[tokio::test]
async fn a_base_ages_like_a_regular_file() {
    let folder = tempfile::tempdir().unwrap();
    let Opened { store, .. } = open(folder.path());
    let (other, base, small) = (task(1), task(2), meta(Some(SIXTEEN), "\"1\""));
    for task in [other, base] {
        store.reserve(task, &small, About::default()).await.unwrap();
    }
    store.note_copied(base);
    let guards = [store.use_as_base(base), store.use_as_base(base)];
    for (task, idle_ms) in [(other, 100_000), (base, 10_000)] {
        let at_ms = ambient::unix_millis() - idle_ms;
        store.inner().catalog().set_used_at_ms(task, at_ms);
    }
    let victim = || store.inner().catalog().victim().unwrap().task;
    for guard in guards {
        assert_eq!(victim(), other);
        drop(guard);
    }
    assert_eq!(victim(), base);
}

#[tokio::test]
async fn a_spare_copy_stays_one_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let Opened { store, .. } = open(folder.path());
    let (original, copy) = (task(1), task(2));
    for task in [original, copy] {
        fill(&store, task, &meta(Some(SIXTEEN), "\"1\""), 1).await;
    }
    store.note_copied(copy);
    store.close().await;
    let Opened { store, .. } = open(folder.path());
    let is_spare = |task| store.inner().catalog().standing(task).is_spare();
    assert_eq!([original, copy].map(is_spare), [false, true]);
}

#[tokio::test]
async fn eviction_takes_the_oldest_unpinned_task() {
    let folder = tempfile::tempdir().unwrap();
    let Opened {
        store, mut events, ..
    } = open(folder.path());
    let forty = |etag: &str| meta(Some(40 * SIXTEEN), etag);
    let pinned = store.pin(task(1));
    store
        .reserve(task(1), &forty("\"1\""), About::default())
        .await
        .unwrap();
    store
        .reserve(task(2), &forty("\"2\""), About::default())
        .await
        .unwrap();
    store.touch(task(2));
    store
        .reserve(task(3), &forty("\"3\""), About::default())
        .await
        .unwrap();
    assert_eq!(
        events.recv().await,
        Some(StoreEvent::Evicted { task: task(2) })
    );
    let refused = store
        .reserve(
            task(4),
            &meta(Some(70 * SIXTEEN), "\"4\""),
            About::default(),
        )
        .await;
    assert!(
        matches!(refused, Err(ReserveError::NoRoom { .. })),
        "{refused:?}"
    );
    assert!(
        store.progress(task(3)).is_some(),
        "nothing is evicted in vain"
    );
    assert!(store.progress(task(4)).is_none());
    drop(pinned);
    store
        .reserve(
            task(4),
            &meta(Some(70 * SIXTEEN), "\"4\""),
            About::default(),
        )
        .await
        .unwrap();
    assert_eq!(
        events.recv().await,
        Some(StoreEvent::Evicted { task: task(3) })
    );
    assert_eq!(
        events.recv().await,
        Some(StoreEvent::Evicted { task: task(1) })
    );
    assert_eq!(store.stats().tasks, 1);
}

#[tokio::test]
async fn a_reserved_task_needs_no_further_quota() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    let _read = store.pin(task(1));
    let bytes = 60 * SIXTEEN;
    store
        .reserve(task(1), &meta(Some(bytes), "\"1\""), About::default())
        .await
        .unwrap();
    let check = |task| store.inner().would_fit(task, bytes);
    assert!(check(Some(task(1))));
    assert!(!check(Some(task(2))) && !check(None));
}

#[tokio::test]
async fn a_changed_quota_evicts_and_admits() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    let quota = |blocks: u64| StoreConfig {
        cache_bytes: blocks * SIXTEEN,
        ..config()
    };
    let forty = meta(Some(40 * SIXTEEN), "\"1\"");
    for number in [1, 2] {
        fill(&store, task(number), &forty, 1).await;
    }
    store.set_limits(quota(50));
    store.evict_idle();
    assert!(store.progress(task(1)).is_none());
    store.set_limits(quota(200));
    fill(&store, task(3), &meta(Some(150 * SIXTEEN), "\"3\""), 3).await;
    assert!(store.progress(task(2)).is_some());
}

#[tokio::test]
async fn oversized_files_stay_for_a_grace_period() {
    let folder = tempfile::tempdir().unwrap();
    let spare = |spare_bytes| StoreConfig {
        spare_bytes,
        ..config()
    };
    let large = meta(Some(300 * SIXTEEN), "\"1\"");
    let small = meta(Some(SIXTEEN), "\"2\"");
    let store = Store::open(folder.path(), spare(Some(0))).unwrap().store;
    fill(&store, task(1), &small, 1).await;
    let pinned = store.pin(task(2));
    fill(&store, task(2), &large, 2).await;
    fill(&store, task(3), &small, 3).await;
    let age = |task| {
        let used_at_ms = store.inner().entry(task).unwrap().used_at_ms();
        let mut catalog = store.inner().catalog();
        catalog.set_used_at_ms(task, used_at_ms - 3_600_000);
    };
    store.inner().catalog().opened_ms -= 3_600_000;
    age(task(1));
    store.evict_idle();
    assert_eq!(store.stats().tasks, 3, "nothing is evicted in vain");
    drop(pinned);
    fill(&store, task(4), &small, 4).await;
    store.evict_idle();
    assert_eq!(store.stats().tasks, 4, "its peers still come");
    age(task(2));
    store.evict_idle();
    assert!(store.progress(task(2)).is_none());
    assert_eq!(store.stats().tasks, 3, "what is within the quota stays");
    store.close().await;

    let store = Store::open(folder.path(), spare(Some(u64::MAX / 2))).unwrap();
    let refused = store.store.reserve(task(2), &large, About::default()).await;
    assert!(
        matches!(refused, Err(ReserveError::NoRoom { .. })),
        "a disk without so much to spare: {refused:?}"
    );
}

#[tokio::test]
async fn files_beyond_the_quota_leave_room_for_outputs() {
    let folder = tempfile::tempdir().unwrap();
    let spare = |bytes| StoreConfig {
        spare_bytes: Some(bytes),
        free_floor_bytes: 0,
        ..config()
    };
    let length = 300 * SIXTEEN;
    let store = Store::open(folder.path(), spare(0)).unwrap().store;
    let read = store.pin(task(1));
    fill(&store, task(1), &meta(Some(length), "\"1\""), 1).await;
    let fits = |free| {
        store
            .inner()
            .catalog()
            .would_fit(&spare(0), None, length, free)
    };
    assert!(!fits(3 * length - 1), "both callers' copies need room");
    assert!(fits(4 * length));

    store.set_limits(spare(u64::MAX / 2));
    store.evict_idle();
    assert_eq!(store.stats().tasks, 1, "it is in use");
    drop(read);
    store.evict_idle();
    assert_eq!(
        store.stats().tasks,
        0,
        "a crowded disk allows no grace period"
    );
}

#[tokio::test]
async fn files_beyond_the_quota_leave_before_clients_get_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let spare = |bytes| StoreConfig {
        cache_bytes: SIXTEEN,
        spare_bytes: Some(bytes),
        ..config()
    };
    let store = Store::open(folder.path(), spare(0)).unwrap().store;
    fill(&store, task(1), &meta(Some(2 * SIXTEEN), "\"1\""), 1).await;
    store.handover().make_way(1 << 30).await;
    assert_eq!(store.stats().tasks, 1, "the disk has room");

    store.set_limits(spare(u64::MAX / 2));
    let mut reading = store.handover();
    reading.read_from(Some(task(1)));
    store.handover().make_way(1 << 30).await;
    assert_eq!(store.stats().tasks, 1, "a client still reads it");
    drop(reading);
    for _ in 0..64 {
        store.handover().make_way(1 << 20).await;
    }
    assert_eq!(store.stats().tasks, 0, "small responses add up");
}

#[tokio::test]
async fn reservations_respect_the_free_space_floor() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        cache_bytes: u64::MAX,
        free_floor_bytes: u64::MAX / 2,
        ..StoreConfig::default()
    };
    let store = Store::open(folder.path(), config).unwrap().store;
    let refused = store
        .reserve(task(1), &meta(Some(SIXTEEN), "\"1\""), About::default())
        .await;
    assert!(
        matches!(refused, Err(ReserveError::DiskFull { .. })),
        "{refused:?}"
    );
    assert_eq!(
        store.stats(),
        StoreStats {
            cache_bytes: u64::MAX,
            ..StoreStats::default()
        }
    );
}

#[tokio::test]
async fn idle_tasks_expire_unless_pinned() {
    let folder = tempfile::tempdir().unwrap();
    let idle = |idle_ttl| StoreConfig {
        idle_ttl,
        ..config()
    };
    let ttl = Duration::from_millis(300);
    let Opened {
        store, mut events, ..
    } = Store::open(folder.path(), idle(Some(ttl))).unwrap();
    let meta = meta(Some(SIXTEEN), "\"1\"");
    for number in 1..=4 {
        fill(&store, task(number), &meta, u64::from(number)).await;
    }
    let (read, served) = (store.pin(task(1)), store.hold(task(2)));
    sleep(ttl * 2).await;
    store.touch(task(3));
    store.evict_idle();
    assert_eq!(
        events.recv().await,
        Some(StoreEvent::Evicted { task: task(4) })
    );
    assert_eq!(store.stats().tasks, 3);
    // Releasing a `pin` counts as a use; releasing a `hold` does not.
    drop((read, served));
    store.evict_idle();
    assert_eq!(
        events.recv().await,
        Some(StoreEvent::Evicted { task: task(2) })
    );
    assert_eq!(store.stats().tasks, 2);
    store.close().await;
    sleep(ttl * 2).await;
    let forever = Store::open(folder.path(), idle(None)).unwrap().store;
    forever.evict_idle();
    assert_eq!(forever.stats().tasks, 2, "off by default");
    forever.close().await;
    let again = Store::open(folder.path(), idle(Some(ttl))).unwrap().store;
    again.evict_idle();
    assert_eq!(again.stats().tasks, 0, "a restart is no use");
}

#[tokio::test]
async fn tasks_still_expire_after_a_clock_correction() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let folder = tempfile::tempdir().unwrap();
    let ttl = Duration::from_secs(1);
    let idle = || StoreConfig {
        idle_ttl: Some(ttl),
        ..config()
    };
    let store = Store::open(folder.path(), idle()).unwrap().store;
    for number in 1..=2 {
        fill(&store, task(number), &meta(Some(SIXTEEN), "\"1\""), 1).await;
        let used_at_ms = store.inner().entry(task(number)).unwrap().used_at_ms();
        let mut catalog = store.inner().catalog();
        catalog.set_used_at_ms(task(number), used_at_ms + YEAR_MS);
    }
    store.inner().catalog().last_use_ms += YEAR_MS;
    store.inner().catalog().opened_ms += YEAR_MS;
    store.evict_idle();
    assert_eq!(store.stats().tasks, 2, "both were used a moment ago");
    let least_used = store.inner().catalog().least_used();
    assert_eq!(least_used.map(|one| one.task), Some(task(1)));
    assert!(store.inner().catalog().opened_ms < ambient::unix_millis() + YEAR_MS / 2);
    store.close().await;
    sleep(ttl * 2).await;
    let again = Store::open(folder.path(), idle()).unwrap().store;
    again.evict_idle();
    assert_eq!(again.stats().tasks, 0);
}

#[tokio::test]
async fn many_uses_are_not_taken_for_a_clock_correction() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    fill(&store, task(1), &meta(Some(SIXTEEN), "\"1\""), 1).await;
    let mut catalog = store.inner().catalog();
    for _ in 0..100_000 {
        catalog.touch(task(1));
    }
    assert!(catalog.follow_clock().is_empty());
}

#[tokio::test]
async fn large_files_can_be_reserved_in_parts() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    let _read = store.pin(task(1));
    let large = meta(Some(300 * SIXTEEN), "\"1\"");
    let reserve = |bytes: Option<u64>| {
        let wanted = bytes.map_or(ReservationScope::Whole, ReservationScope::Part);
        store.reserve_for(task(1), &large, About::default(), wanted)
    };
    reserve(Some(10 * SIXTEEN)).await.unwrap();
    assert!(store.is_part(task(1)));
    reserve(Some(80 * SIXTEEN)).await.unwrap();
    for too_much in [Some(101 * SIXTEEN), None] {
        let refused = reserve(too_much).await;
        assert!(
            matches!(refused, Err(ReserveError::NoRoom { .. })),
            "{refused:?}"
        );
        assert!(store.progress(task(1)).is_some(), "what is here stays");
    }
}

#[tokio::test]
async fn a_part_evicts_only_for_its_blocks() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).store;
    let file = meta(Some(98 * SIXTEEN), "\"1\"");
    store
        .reserve(task(1), &file, About::default())
        .await
        .unwrap();
    let _read = store.pin(task(2));
    let part = store.reserve_for(
        task(2),
        &file,
        About::default(),
        ReservationScope::Part(SIXTEEN),
    );
    part.await.unwrap();
    assert!(store.progress(task(1)).is_some());
    for block in 0..file.layout.block_at(3 * SIXTEEN).unwrap().0 {
        let bytes = content(1, &file.layout, block);
        store
            .put(task(2), file.version, BlockIndex(block), bytes)
            .unwrap();
    }
    store.flush().await;
    assert!(
        store.progress(task(1)).is_none(),
        "further blocks count too"
    );
}
