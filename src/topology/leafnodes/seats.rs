//! The leafnode connections of each account: no more than it allows, and one for each leafnode.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use tokio::sync::mpsc;

use crate::auth::{AccessTable, AccountHold, AccountNo};
use crate::topology::greeting::Failure;
use crate::wire::errors::{CloseReason, Lapse};

/// Each with the way to ask for its seat, which closes when that is free.
type Occupants = HashMap<Occupant, mpsc::Sender<()>>;

/// The seats that are taken, by account.
#[derive(Clone, Default)]
pub(super) struct Seats(Rc<RefCell<HashMap<AccountNo, Occupants>>>);

/// What tells the connections of an account apart.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Occupant {
    /// An account of a leafnode. If it comes again, its earlier connection is lost without this server knowing.
    Leafnode { name: String, cluster: String, account: String },
    /// One that nobody replaces, by its id.
    Connection(u64),
}

/// One connection's place in its account, until it is dropped.
pub(super) struct Seat {
    seats: Seats,
    account: AccountNo,
    occupant: Occupant,
    claims: mpsc::Receiver<()>,
    _hold: AccountHold,
}

impl Seats {
    /// Takes a seat, after an earlier connection of the same occupant has ended.
    ///
    /// # Errors
    /// As [`Seat::review`].
    pub(super) async fn take(
        &self,
        access: &AccessTable,
        account: AccountNo,
        occupant: Occupant,
    ) -> Result<Seat, Failure> {
        let earlier = || self.0.borrow().get(&account)?.get(&occupant).cloned();
        while let Some(claim) = earlier() {
            // One claim is enough.
            let _ = claim.try_send(());
            claim.closed().await;
        }
        let (claim, claims) = mpsc::channel(1);
        self.0.borrow_mut().entry(account).or_default().insert(occupant.clone(), claim);
        let seat = Seat { seats: self.clone(), account, occupant, claims, _hold: access.hold(account) };
        seat.review(access)?;
        Ok(seat)
    }
}

impl Seat {
    /// Whether the connection may keep its seat.
    ///
    /// # Errors
    /// The account is not in force, or has more connections than it may, on all servers together.
    pub(super) fn review(&self, access: &AccessTable) -> Result<(), CloseReason> {
        let taken = self.seats.0.borrow().get(&self.account).map_or(0, HashMap::len);
        let account = access.account(self.account);
        if !account.is_configured() {
            Err(CloseReason::Lapsed(Lapse::Account))
        } else if account.limits.max_leafnodes.is_some_and(|max| taken + account.elsewhere().leafnodes > max) {
            Err(CloseReason::MaximumAccountConnections)
        } else {
            Ok(())
        }
    }

    /// Waits until a later connection wants it.
    pub(super) async fn claimed(&mut self) {
        self.claims.recv().await;
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut seats = self.seats.0.borrow_mut();
        let occupants = seats.entry(self.account).or_default();
        occupants.remove(&self.occupant);
        if occupants.is_empty() {
            seats.remove(&self.account);
        }
    }
}
