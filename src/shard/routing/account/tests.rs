//! Destinations in one account, with subscriptions that come and go.

use super::*;

fn destinations(account: &mut Account, subject: &[u8]) -> (Vec<u32>, SiblingMask) {
    // Three look-ups: the second may enter the memo, the third comes from it.
    account.destinations(subject);
    account.destinations(subject);
    let destinations = account.destinations(subject);
    let mut plain: Vec<u32> = destinations.plain.iter().map(|slot| slot.0).collect();
    plain.sort_unstable();
    (plain, destinations.siblings)
}

#[test]
fn memoised_destinations_follow_every_change() {
    let mut account = Account::new(true);
    account.subscribe(b"a.b", None, SubSlot(1));
    assert_eq!(destinations(&mut account, b"a.b"), (vec![1], SiblingMask::NONE));
    account.subscribe(b"a.b", None, SubSlot(2));
    assert_eq!(destinations(&mut account, b"a.b"), (vec![1, 2], SiblingMask::NONE));
    account.subscribe(b"a.*", None, SubSlot(3));
    assert_eq!(destinations(&mut account, b"a.b"), (vec![1, 2, 3], SiblingMask::NONE));
    account.sibling_interest(SiblingPos(5), b"a.b", 0, 1);
    assert_eq!(destinations(&mut account, b"a.b"), (vec![1, 2, 3], SiblingPos(5).into()));
    account.sibling_interest(SiblingPos(5), b"a.>", 0, 1);
    account.sibling_interest(SiblingPos(5), b"a.b", 1, 0);
    assert_eq!(
        destinations(&mut account, b"a.b"),
        (vec![1, 2, 3], SiblingPos(5).into()),
        "the wildcard still wants it"
    );
    account.sibling_interest(SiblingPos(5), b"a.>", 1, 0);
    account.unsubscribe(b"a.b", None, SubSlot(1));
    account.unsubscribe(b"a.*", None, SubSlot(3));
    assert_eq!(destinations(&mut account, b"a.b"), (vec![2], SiblingMask::NONE));
    account.unsubscribe(b"a.b", None, SubSlot(2));
    assert_eq!(destinations(&mut account, b"a.b"), (vec![], SiblingMask::NONE));
}

/// Acknowledgements share their destinations, and whoever listens to some of them gets those all the same.
#[test]
fn acknowledgements_go_one_way_until_somebody_chooses() {
    let mut account = Account::new(true);
    account.subscribe_here(b"$JS.ACK.>", None, SubSlot(1));
    account.subscribe(b">", None, SubSlot(2));
    let (a, b) = (b"$JS.ACK.s.c.1.1.1.0.0", b"$JS.ACK.s.d.1.2.2.0.0");
    assert_eq!((destinations(&mut account, a), account.acks.choosy), ((vec![1, 2], SiblingMask::NONE), 0));
    account.subscribe(b"$JS.ACK.s.d.>", None, SubSlot(3));
    account.sibling_interest(SiblingPos(5), b"*.*.s.c.>", 0, 1);
    assert_eq!(destinations(&mut account, a), (vec![1, 2], SiblingPos(5).into()));
    assert_eq!(destinations(&mut account, b), (vec![1, 2, 3], SiblingMask::NONE));
    account.unsubscribe(b"$JS.ACK.s.d.>", None, SubSlot(3));
    account.sibling_interest(SiblingPos(5), b"*.*.s.c.>", 1, 0);
    assert_eq!((destinations(&mut account, b), account.acks.choosy), ((vec![1, 2], SiblingMask::NONE), 0));
}

#[test]
fn acknowledgements_go_one_way_for_each_consumer_where_leaders_take_those_of_their_streams() {
    let mut account = Account::new(true);
    account.subscribe(b"$JS.ACK.s.>", None, SubSlot(1));
    account.subscribe(b"$JS.ACK._.hash.s.*.*.*.*.*.>", None, SubSlot(2));
    account.sibling_interest(SiblingPos(5), b"$JS.ACK.t.>", 0, 1);
    assert_eq!(account.common(b"$JS.ACK.s.c.1.1.1.0.0"), b"$JS.ACK.s.c");
    assert_eq!(destinations(&mut account, b"$JS.ACK.s.c.1.1.1.0.0"), (vec![1], SiblingMask::NONE));
    assert_eq!(destinations(&mut account, b"$JS.ACK.t.c.1.1.1.0.0"), (vec![], SiblingPos(5).into()));
    assert_eq!(destinations(&mut account, b"$JS.ACK._.hash.s.c.1.1.1.0.0"), (vec![2], SiblingMask::NONE));
    account.subscribe(b"$JS.ACK.s.c.2.>", None, SubSlot(3));
    assert_eq!(destinations(&mut account, b"$JS.ACK.s.c.2.1.2.0.0"), (vec![1, 3], SiblingMask::NONE));
}

#[test]
fn siblings_are_told_only_transitions_and_weights() {
    let mut account = Account::new(true);
    let told = |account: &mut Account| {
        let mut all = Vec::new();
        account.take_changes(|change| all.push((change.key.to_vec(), change.old, change.new)));
        all.sort();
        all
    };
    account.subscribe(b"a", None, SubSlot(1));
    account.subscribe(b"a", None, SubSlot(2));
    account.subscribe(b"q.*", Some(b"g"), SubSlot(3));
    account.subscribe(b"q.*", Some(b"g"), SubSlot(4));
    assert_eq!(told(&mut account), [(b"a".to_vec(), 0, 1), (b"q.* g".to_vec(), 0, 2)]);
    account.unsubscribe(b"a", None, SubSlot(1));
    account.unsubscribe(b"q.*", Some(b"g"), SubSlot(3));
    assert_eq!(told(&mut account), [(b"q.* g".to_vec(), 2, 1)]);
    account.unsubscribe(b"a", None, SubSlot(2));
    account.subscribe(b"a", None, SubSlot(7));
    account.subscribe(b"once", None, SubSlot(8));
    account.unsubscribe(b"once", None, SubSlot(8));
    assert_eq!(told(&mut account), [], "what came and went within a turn is not told");
    account.unsubscribe(b"a", None, SubSlot(7));
    account.unsubscribe(b"q.*", Some(b"g"), SubSlot(4));
    assert_eq!(told(&mut account), [(b"a".to_vec(), 1, 0), (b"q.* g".to_vec(), 1, 0)]);
    assert!(account.interest.as_ref().is_none_or(Tally::is_empty));
}

#[test]
fn queue_members_of_all_patterns_form_one_group() {
    let mut account = Account::new(true);
    account.subscribe(b"foo.*", Some(b"q"), SubSlot(1));
    account.subscribe(b"foo.bar", Some(b"q"), SubSlot(2));
    account.sibling_interest(SiblingPos(0), b"foo.> q", 0, 3);
    account.sibling_interest(SiblingPos(0), b"foo.bar q", 0, 2);
    let destinations = account.destinations(b"foo.bar");
    assert_eq!(destinations.queues.len(), 1);
    let queue = &destinations.queues[0];
    assert_eq!((&queue.name[..], queue.local.len(), queue.sibling_weight), (&b"q"[..], 2, 5));
    assert_eq!(queue.siblings.as_slice(), [(SiblingPos(0), 5)]);
}

/// A service takes subjects that are joined; clients get what they have subscribed to.
#[test]
fn joined_subjects_reach_the_service() {
    let mut account = Account::new(true);
    account.subscribe(b"in.ab.*", None, SubSlot(0));
    account.subscribe(b">", None, SubSlot(1));
    account.subscribe(b"in.*.*", None, SubSlot(2));
    account.join(Joined { prefix: b"in.", first_bytes: 2 }, [SubSlot(0)].into());
    assert_eq!(destinations(&mut account, b"in.ab7"), (vec![0, 1], SiblingMask::NONE));
    assert_eq!(destinations(&mut account, b"in.ab.7"), (vec![0, 1, 2], SiblingMask::NONE));
    for other in [&b"in.ab"[..], b"in.ac7", b"in.abc.7", b"on.ab7"] {
        assert!(!account.destinations(other).plain.contains(&SubSlot(0)), "{}", other.escape_ascii());
    }
    account.sibling_interest(SiblingPos(3), b"in.cd.*", 0, 1);
    assert_eq!(destinations(&mut account, b"in.cd7"), (vec![1], SiblingPos(3).into()));
}

#[test]
fn stems_and_the_memo_give_what_the_index_gives() {
    let summary = |it: &Destinations| {
        let members = it.queues.iter().flat_map(|queue| &queue.local);
        std::collections::BTreeSet::from_iter(it.plain.iter().chain(members).copied())
    };
    let mut shared = 0;
    for seed in 0..200 {
        let (mut rng, mut account, mut subs) = (fastrand::Rng::with_seed(seed), Account::new(false), Vec::new());
        let text = |rng: &mut fastrand::Rng, tokens: &[&str]| {
            Vec::from_iter((0..rng.usize(1..4)).map(|_| tokens[rng.usize(..tokens.len())])).join(".").into_bytes()
        };
        for slot in (0..30).map(SubSlot) {
            let (pattern, queue) =
                (text(&mut rng, &["a", "a", "$b", "*", ">"]), (rng.u8(..5) == 0).then_some(&b"q"[..]));
            if subject::is_valid_subscription(&pattern) {
                account.share_pattern(&pattern);
                account.subscribe(&pattern, queue, slot);
                subs.push((pattern, queue, slot));
            }
            if subs.len() > 3 {
                let (pattern, queue, slot) = subs.swap_remove(rng.usize(..4));
                account.unsubscribe(&pattern, queue, slot);
            }
            for number in 0..30 {
                let subject = text(&mut rng, &["a", "a", "$b", "*", "", &(number * slot.0).to_string()]);
                let found = account.destinations(&subject);
                shared += usize::from(!found.is_of(&subject));
                assert_eq!(summary(&found), summary(&account.new_destinations(&subject)), "seed {seed}");
            }
        }
    }
    assert!(shared > 1000, "only {shared}");
}

#[test]
fn inboxes_of_clients_that_take_turns_are_not_matched_one_by_one() {
    let mut account = Account::new(false);
    (0..3).for_each(|client| account.subscribe(format!("_INBOX.{client}.*").as_bytes(), None, SubSlot(client)));
    for request in 0..3000 {
        let found = account.destinations(format!("_INBOX.{}.{request}", request % 3).as_bytes());
        assert_eq!(found.plain[..], [SubSlot(request % 3)]);
    }
    assert!(account.usage.misses < 100 && account.memo.len() == 3);
}

#[test]
fn many_wildcards_touch_each_watched_subject_once() {
    let mut watched = super::Watched::default();
    watched.subjects.extend((0..100).map(|number| (format!("d.{number}").into_bytes().into(), 1)));
    for (pattern, times, touched) in [("d.*", 1000, 100), ("*.7", 1, 1), ("e.*", 1, 0), ("e.*", 1000, 100)] {
        (0..times).for_each(|_| watched.touch(pattern.as_bytes()));
        assert_eq!(watched.take_touched().len(), touched, "{times} times {pattern}");
    }
}
