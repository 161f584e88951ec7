//! Which note counts, and which outlast a restart.

use super::*;

const NAME: Name = [7; 32];

fn note(text: &str, seconds: u64, travels: bool) -> Note {
    Note {
        age: Duration::from_secs(seconds),
        travels,
        ..Note::new(text.to_owned())
    }
}

fn text(note: Option<Note>) -> String {
    note.map_or_default(|note| note.text)
}

#[test]
fn the_youngest_counts_and_private_notes_stay() {
    let book = NoteStore::new(Path::new("/nowhere"), vec![[1; 32]], Metrics::new());
    let id = book.ids(&NAME).next().unwrap();
    book.write(&NAME, note("own", 200, false));
    assert_eq!(book.for_member(&id), None);
    book.keep(id, note("young", 100, true));
    book.keep(id, note("old", 300, true));
    book.keep(id, note(&"x".repeat(MAX_NOTE_BYTES + 1), 0, true));
    let found = book.find(&NAME);
    assert_eq!([found.own, found.youngest].map(text), ["own", "young"]);
    book.write(&NAME, note("secret", 0, false));
    assert_eq!(text(book.for_member(&id)), "young");
}

#[test]
fn the_lists_of_ended_jobs_are_joined() {
    let book = NoteStore::new(Path::new("/nowhere"), vec![[1; 32]], Metrics::new());
    for (job, text) in [(1, "@1 [\"a\"]"), (2, "@2 [\"b\"]")] {
        book.carry(job, vec![JobNote::new(&NAME, note(text, 0, true))], true);
        book.release(job);
    }
    assert_eq!(text(book.find(&NAME).own), "@2 [\"b\",\"a\"]");
}

#[test]
fn a_number_outranks_any_age() {
    let book = NoteStore::new(Path::new("/nowhere"), vec![[1; 32]], Metrics::new());
    let id = book.ids(&NAME).next().unwrap();
    for (text, seconds) in [("@9 a", 50), ("@10 b", 100), ("@8 c", 0)] {
        book.keep(id, note(text, seconds, true));
    }
    book.write(&NAME, note("@7 own", 0, true));
    let found = [book.for_member(&id), book.find(&NAME).youngest];
    assert_eq!(found.map(text), ["@10 b"; 2]);
}

#[test]
fn a_jobs_note_counts_until_a_later_one() {
    let book = NoteStore::new(Path::new("/nowhere"), vec![[1; 32]], Metrics::new());
    book.write(&NAME, note("before", 3000, true));
    book.carry(1, vec![JobNote::new(&NAME, note("job", 2000, true))], true);
    assert_eq!(text(book.find(&NAME).own), "job");
    book.write(&NAME, note("since", 0, true));
    book.carry(2, vec![JobNote::new(&NAME, note("late", 1000, true))], true);
    let found = book.find(&NAME);
    assert_eq!([found.own, found.of_job].map(text), ["since", "late"]);
}

#[test]
fn a_note_from_the_future_is_young_only_when_it_arrives() {
    let early = JobNote(to_hex(&NAME), "early".to_owned(), unix_millis() + 3_600_000);
    for (has_just_come, expected) in [(true, "early"), (false, "own")] {
        let book = NoteStore::new(Path::new("/nowhere"), vec![[1; 32]], Metrics::new());
        book.write(&NAME, note("own", 100, true));
        book.carry(1, vec![early.clone()], has_just_come);
        assert_eq!(text(book.find(&NAME).own), expected);
    }
}

#[test]
fn only_a_released_jobs_note_is_displaced() {
    let book = NoteStore::new(Path::new("/nowhere"), vec![[1; 32]], Metrics::new());
    let stored = format!(r#"[["{}","job",1]]"#, "07".repeat(32));
    book.carry(1, serde_json::from_str(&stored).unwrap(), true);
    assert_eq!(book.own().len(), 1);
    for number in 0..MAX_NOTES {
        book.write(
            blake3::hash(&number.to_le_bytes()).as_bytes(),
            note("", 0, true),
        );
    }
    assert_eq!(text(book.find(&NAME).own), "job");
    book.release(1);
    assert_eq!(book.find(&NAME), Found::default());
}

#[test]
fn a_flood_spares_what_matters_more() {
    for (old, flood) in [("ordinary", "~bulk"), ("!refusal", "ordinary")] {
        let book = NoteStore::new(Path::new("/nowhere"), vec![[1; 32]], Metrics::new());
        book.write(&NAME, note(old, 1_000_000, true));
        for number in 0..MAX_NOTES {
            let name = blake3::hash(&number.to_le_bytes());
            book.write(name.as_bytes(), note(flood, 0, true));
        }
        assert!(book.own().len() <= MAX_NOTES);
        assert_eq!(text(book.find(&NAME).own), old);
    }
}

#[test]
fn members_cannot_displace_own_notes() {
    let book = NoteStore::new(Path::new("/nowhere"), vec![[1; 32]], Metrics::new());
    book.write(&NAME, note("own", 1_000_000, false));
    for number in 0..=MAX_NOTES {
        let id = blake3::hash(&number.to_le_bytes()).into();
        book.keep(id, note("kept", 0, true));
    }
    assert!(book.lock().kept.len() <= MAX_NOTES);
    assert_eq!(text(book.find(&NAME).own), "own");
}

#[tokio::test]
async fn own_notes_outlast_a_restart_with_another_key() {
    let (data, stop) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let book = Arc::new(NoteStore::new(data.path(), vec![[1; 32]], Metrics::new()));
    book.write(&NAME, note("own", 100, false));
    stop.cancel();
    book.save_changes(stop).await;
    let own = NoteStore::new(data.path(), vec![[2; 32]], Metrics::new())
        .find(&NAME)
        .own;
    assert!(own.is_some_and(|own| own.text == "own" && !own.travels && own.age.as_secs() >= 100));
}

#[tokio::test]
async fn saving_in_steps_loses_no_note() {
    let data = tempfile::tempdir().unwrap();
    let book = Arc::new(NoteStore::new(data.path(), vec![[1; 32]], Metrics::new()));
    for number in 0..=NOTES_PER_STEP {
        let name: Name = blake3::hash(&number.to_le_bytes()).into();
        book.write(&name, note("own", 0, true));
        book.keep(name, note("kept", 0, true));
    }
    book.save().await;
    let pages = book.load().unwrap();
    assert_eq!([pages.own.len(), pages.kept.len()], [NOTES_PER_STEP + 1; 2]);
}

#[test]
fn the_file_keeps_its_format() {
    let data = tempfile::tempdir().unwrap();
    let file = format!(
        r#"[{{"name":"{}","own":true,"text":"a","label":"b","unix_ms":1,"travels":false}}]"#,
        "07".repeat(32)
    );
    for (file, expected) in [(file.as_str(), "a"), ("[{", "")] {
        fs::write(data.path().join(FILE), file).unwrap();
        let found = NoteStore::new(data.path(), vec![[1; 32]], Metrics::new()).find(&NAME);
        assert_eq!(text(found.own), expected);
    }
}
