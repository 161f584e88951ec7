//! The access rule as tables.

use std::time::Duration;

use dfnode_tracker::{Digest, SourceFailure, SourceHead, Validators};

use super::*;
use crate::get::ContentName;

const ANONYMOUS: &[(&str, &str)] = &[];
const BROWSER: &[(&str, &str)] = &[("User-Agent", "Mozilla/5.0")];
const ALICE: &[(&str, &str)] = &[("Authorization", "Bearer alice")];
const BOB: &[(&str, &str)] = &[("Authorization", "Bearer bob")];
const PUBLIC: bool = true;
const PRIVATE: bool = false;
const REFUSED: AuthorizationAnswer =
    AuthorizationAnswer::Failed(SourceFailure::Refused { status: 403 });
const DOWN: AuthorizationAnswer = AuthorizationAnswer::Failed(SourceFailure::Transient {
    what: String::new(),
});

/// What became of a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Is {
    Waiting,
    Asked,
    Proving,
    Revalidating,
    Granted,
    Failed,
    Moved,
    Direct,
}

fn request(headers: &[(&str, &str)]) -> Fetch {
    let mut request = Fetch::new("http://h/f".parse().unwrap());
    request.headers = headers
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    request
}

fn credential(request: &Fetch) -> CredentialHash {
    CredentialHash::of(request, &[7; 32])
}

fn meta(public: bool, etag: u8) -> Meta {
    let validators = Validators {
        etag: Some(format!("\"{etag}\"")),
        ..Validators::default()
    };
    let head = SourceHead {
        length: Some(5),
        validators,
        ranges: true,
        public,
        ..SourceHead::default()
    };
    Meta::of(&head, [0; 32]).unwrap()
}

/// One version of a file, and the callers that come for it.
struct Scene {
    access: Access,
    meta: Meta,
    has_matched: bool,
    now: Now,
    last: CallerId,
}

impl Scene {
    fn new(public: bool) -> Self {
        Self {
            access: Access::default(),
            meta: meta(public, 5),
            has_matched: false,
            now: Now::from_micros(0),
            last: CallerId {
                task: task_of(&request(ANONYMOUS), None),
                number: 0,
            },
        }
    }

    /// Adds a caller whose uid is its number.
    fn come(&mut self, request: Fetch) -> Is {
        let credential = credential(&request);
        let owner = self.access.owner_of(&request, credential);
        self.last = CallerId {
            task: task_of(&request, owner),
            number: self.last.number + 1,
        };
        let uid = u32::try_from(self.last.number).unwrap();
        self.access.enter(
            self.last,
            CallerAccess::new(Arc::new(request), credential, uid),
            owner,
        );
        self.review()
    }

    fn answer(&mut self, answer: AuthorizationAnswer) -> Is {
        self.access.handle_answer(
            self.now,
            self.last,
            (self.meta.version, answer),
            Some(&self.meta),
            self.has_matched,
        );
        self.review()
    }

    fn review(&mut self) -> Is {
        self.access.review(
            self.now,
            self.last.task,
            &self.meta,
            self.has_matched,
            |_| false,
        );
        let mut is = Is::Waiting;
        while let Some(output) = self.access.poll_output() {
            is = match output {
                Output::Ask(caller, _) if caller == self.last => Is::Asked,
                Output::Prove(caller, _) if caller == self.last => Is::Proving,
                Output::Revalidate(caller) if caller == self.last => Is::Revalidating,
                Output::Decided(caller, decision) if caller == self.last => match decision {
                    Decision::Pending => Is::Waiting,
                    Decision::Granted(version) => {
                        assert_eq!(version, self.meta.version);
                        Is::Granted
                    }
                    Decision::Dismissed(Rejection::Failed(_) | Rejection::Unavailable(_)) => {
                        Is::Failed
                    }
                    Decision::Dismissed(Rejection::Moved(_)) => Is::Moved,
                    Decision::Dismissed(Rejection::Direct) => Is::Direct,
                },
                Output::Ask(..)
                | Output::Prove(..)
                | Output::Decided(..)
                | Output::KeepAuthority(..)
                | Output::Revalidate(_) => is,
            };
        }
        is
    }

    /// A private file that the source gave to Alice so many seconds ago.
    fn given_to_alice(seconds: u64) -> Self {
        let mut scene = Self::new(PRIVATE);
        scene.come(request(ALICE));
        assert_eq!(scene.answer(AuthorizationAnswer::Same), Is::Granted);
        scene.now = scene.now + Duration::from_secs(seconds);
        scene
    }
}

#[test]
fn the_sources_answer_decides() {
    use Is::{Failed, Granted, Moved};
    assert_eq!(Scene::new(PUBLIC).come(request(ANONYMOUS)), Granted);
    // The answers: same, other, varies, refused, down.
    for (public, headers, expected) in [
        (PUBLIC, BROWSER, [Granted, Granted, Moved, Failed, Granted]),
        (PUBLIC, ALICE, [Granted, Moved, Moved, Failed, Granted]),
        (PRIVATE, ANONYMOUS, [Granted, Moved, Moved, Failed, Failed]),
        (PRIVATE, BROWSER, [Granted, Moved, Moved, Failed, Failed]),
        (PRIVATE, ALICE, [Granted, Moved, Moved, Failed, Failed]),
    ] {
        let found = [
            AuthorizationAnswer::Same,
            AuthorizationAnswer::Other,
            AuthorizationAnswer::Varies,
            REFUSED,
            DOWN,
        ]
        .map(|answer| {
            let mut scene = Scene::new(public);
            assert_eq!(scene.come(request(headers)), Is::Asked);
            scene.answer(answer)
        });
        assert_eq!(found, expected, "public: {public}, {headers:?}");
    }
}

#[test]
fn an_idle_task_keeps_only_needed_authorizations() {
    for (public, headers, is_kept) in [
        (PUBLIC, ANONYMOUS, false),
        (PUBLIC, BROWSER, true),
        (PUBLIC, ALICE, true),
        (PRIVATE, ANONYMOUS, true),
        (PRIVATE, ALICE, true),
    ] {
        let mut scene = Scene::new(public);
        scene.come(request(headers));
        scene.answer(AuthorizationAnswer::Same);
        scene.access.leave(scene.last);
        scene.access.trim(scene.last.task, Some(&scene.meta));
        assert_eq!(!scene.access.tasks.is_empty(), is_kept, "{headers:?}");
        assert_eq!(scene.come(request(headers)), Is::Granted, "{headers:?}");
    }
}

#[test]
fn a_change_fails_nobody_in_their_own_task() {
    for headers in [ANONYMOUS, ALICE] {
        let mut scene = Scene::new(PRIVATE);
        scene.come(request(headers));
        assert_eq!(scene.answer(AuthorizationAnswer::Other), Is::Moved);
        scene.come(request(headers));
        scene.answer(AuthorizationAnswer::Other);
        let decision = &scene.access.applicant(scene.last).unwrap().decision;
        assert_eq!(*decision, Decision::Granted(scene.meta.version));
    }
}

#[test]
fn an_authorization_expires() {
    // What Alice gets at once; after the source was found down; and with `--no-source`.
    for (seconds, at_once, while_down) in [
        (59, Is::Granted, Is::Granted),
        (60, Is::Asked, Is::Granted),
        (599, Is::Asked, Is::Granted),
        (600, Is::Asked, Is::Failed),
    ] {
        let mut scene = Scene::given_to_alice(seconds);
        assert_eq!(scene.come(request(ALICE)), at_once, "{seconds} s");
        assert_eq!(scene.answer(DOWN), while_down, "{seconds} s");
        let mut offline = request(ALICE);
        offline.source = SourcePolicy::Never;
        assert_eq!(scene.come(offline), while_down, "{seconds} s");
    }
}

#[test]
fn an_authorization_covers_one_credential_and_version() {
    let mut scene = Scene::given_to_alice(0);
    for other in [BOB, ANONYMOUS] {
        assert_eq!(scene.come(request(other)), Is::Asked);
        assert_eq!(scene.answer(DOWN), Is::Failed);
    }
    assert_eq!(scene.come(request(ALICE)), Is::Granted);
    let users = scene
        .access
        .private_users(scene.last.task, Some(&scene.meta));
    // Each caller is another user. The first and the last had Alice's credential.
    assert_eq!(users, Some(&BTreeSet::from([1, 4])));
    scene.access.restart(scene.last.task);
    scene.meta = meta(PRIVATE, 6);
    assert_eq!(scene.review(), Is::Asked);
}

#[test]
fn a_denial_revokes_at_once() {
    let mut scene = Scene::given_to_alice(0);
    scene
        .access
        .handle_read_failure(scene.last, &SourceFailure::NotFound);
    assert_eq!(scene.come(request(ALICE)), Is::Asked);

    let mut scene = Scene::given_to_alice(60);
    scene.come(request(ALICE));
    assert_eq!(scene.answer(REFUSED), Is::Failed);
    scene.come(request(ALICE));
    assert_eq!(scene.answer(DOWN), Is::Failed);
}

#[test]
fn only_content_gets_past_an_earlier_refusal() {
    for (headers, own, anonymous) in [
        (BROWSER, true, true),
        (ALICE, true, false),
        (ALICE, false, true),
    ] {
        let found = [AuthorizationAnswer::Same, AuthorizationAnswer::Other, DOWN].map(|answer| {
            let mut scene = Scene::new(PUBLIC);
            scene.come(request(headers));
            scene
                .access
                .set_refusals(scene.last.task, |_| SourceRefusals { own, anonymous });
            scene.answer(answer)
        });
        assert_eq!(found, [Is::Granted, Is::Moved, Is::Failed], "{headers:?}");
    }
}

#[test]
fn an_answer_about_another_version_grants_nothing() {
    let mut scene = Scene::new(PRIVATE);
    scene.come(request(ALICE));
    let earlier = (scene.meta.version, AuthorizationAnswer::Same);
    scene.meta = meta(PRIVATE, 6);
    scene
        .access
        .handle_answer(scene.now, scene.last, earlier, Some(&scene.meta), false);
    assert_eq!(scene.review(), Is::Asked);
}

#[test]
fn a_caller_that_sees_a_newer_version_waits_for_it() {
    let mut scene = Scene::new(PRIVATE);
    scene.come(request(ALICE));
    assert_eq!(scene.answer(AuthorizationAnswer::Newer), Is::Revalidating);
    scene.meta = meta(PRIVATE, 6);
    assert_eq!(scene.review(), Is::Asked);
    assert_eq!(scene.answer(AuthorizationAnswer::Same), Is::Granted);
}

#[test]
fn a_private_task_is_its_owners_alone() {
    let mut scene = Scene::new(PRIVATE);
    let shared = scene.last.task;
    scene.come(request(ALICE));
    assert_eq!(scene.answer(AuthorizationAnswer::Other), Is::Moved);
    assert_eq!(scene.come(request(ALICE)), Is::Granted);
    assert_ne!(scene.last.task, shared);
    assert_eq!(
        (scene.come(request(BOB)), scene.last.task),
        (Is::Asked, shared)
    );
}

#[test]
fn another_callers_single_response_is_not_shared() {
    for (headers, expected) in [(ANONYMOUS, Is::Direct), (ALICE, Is::Moved)] {
        let mut scene = Scene::new(PRIVATE);
        scene.meta.single = true;
        scene.come(request(headers));
        assert_eq!(scene.answer(AuthorizationAnswer::Other), expected);
    }
}

#[test]
fn a_guest_needs_the_digest_and_a_proof() {
    let from = |url: &str| {
        let mut request = Fetch::new(url.parse().unwrap());
        request.content = Some(ContentName::new(Digest::Sha256([1; 32]), &request.url));
        request
    };
    for (has_matched, answer, expected, next_time) in [
        (true, AuthorizationAnswer::Same, Is::Granted, Is::Granted),
        (true, AuthorizationAnswer::Other, Is::Failed, Is::Proving),
        (true, REFUSED, Is::Failed, Is::Proving),
        (true, DOWN, Is::Moved, Is::Proving),
        (false, AuthorizationAnswer::Same, Is::Waiting, Is::Waiting),
        (false, AuthorizationAnswer::Other, Is::Waiting, Is::Proving),
        (false, REFUSED, Is::Moved, Is::Proving),
        (false, DOWN, Is::Moved, Is::Proving),
    ] {
        let mut scene = Scene::new(PUBLIC);
        scene.has_matched = has_matched;
        scene.meta.version = from("https://one/x").content.clone().unwrap().version();
        assert_eq!(scene.come(from("https://one/x")), Is::Granted);
        let first = scene.last;
        assert_eq!(scene.come(from("https://two/x")), Is::Proving);
        assert_eq!(
            scene
                .access
                .reader_of(first.task, Some(&scene.meta))
                .unwrap()
                .0,
            first
        );
        assert_eq!(scene.answer(answer), expected);
        assert_eq!(scene.come(from("https://two/x")), next_time);
    }
}

#[test]
fn a_stored_proof_does_not_replace_the_digest() {
    let (mut scene, mut request) = (Scene::new(PUBLIC), request(ANONYMOUS));
    let content = ContentName::new(Digest::Sha256([1; 32]), &request.url);
    let proved = BTreeSet::from([content.authority.clone()]);
    request.content = Some(content);
    scene
        .access
        .restore(task_of(&request, None), false, &proved);
    assert_eq!(scene.come(request), Is::Waiting);
    scene.has_matched = true;
    assert_eq!(scene.review(), Is::Granted);
    // A block is lost.
    scene.has_matched = false;
    scene.review();
    let guest = scene.access.applicant(scene.last).unwrap();
    assert_eq!(guest.decision, Decision::Pending);
}

#[test]
fn samples_that_differed_are_drawn_again() {
    let (mut scene, mut request) = (Scene::new(PUBLIC), request(ANONYMOUS));
    request.content = Some(ContentName::new(Digest::Sha256([1; 32]), &request.url));
    assert_eq!(scene.come(request), Is::Proving);
    assert_eq!(scene.answer(AuthorizationAnswer::Other), Is::Waiting);
    scene.has_matched = true;
    assert_eq!(scene.review(), Is::Proving);
    assert_eq!(scene.answer(AuthorizationAnswer::Same), Is::Granted);
}

#[test]
fn reads_prefer_anonymous_then_newest_callers() {
    let mut scene = Scene::new(PUBLIC);
    for headers in [ALICE, ANONYMOUS, BOB] {
        scene.come(request(headers));
    }
    let mut readers = Vec::new();
    while let Some((caller, _)) = scene.access.reader_of(scene.last.task, None) {
        readers.push((caller.number, scene.access.may_publish(caller)));
        scene
            .access
            .handle_read_failure(caller, &SourceFailure::Refused { status: 403 });
    }
    assert_eq!(readers, [(2, true), (3, false), (1, false)]);
}

#[test]
fn each_user_of_a_credential_sees_the_task() {
    let mut scene = Scene::new(PRIVATE);
    scene.come(request(ALICE));
    scene
        .access
        .authorize(scene.now, scene.last, scene.meta.version);
    assert_eq!(scene.review(), Is::Granted);
    assert_eq!(scene.come(request(ALICE)), Is::Granted);
    assert_eq!(scene.come(request(BOB)), Is::Asked);
    let users = scene.access.private_users(scene.last.task, None);
    assert_eq!(users, Some(&[1, 2].into()));
}

#[test]
fn only_a_lasting_authorization_shortens_the_wait_for_a_silent_source() {
    for (headers, seconds, expected) in [(ALICE, 90, true), (ALICE, 590, false), (BOB, 90, false)] {
        let mut scene = Scene::given_to_alice(seconds);
        assert_eq!(scene.come(request(headers)), Is::Asked);
        let outlasts = scene
            .access
            .outlasts_silence(scene.now, scene.last, scene.meta.version);
        assert_eq!(outlasts, expected, "{headers:?} after {seconds} s");
    }
}
