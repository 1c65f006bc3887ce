//! Whether mirrors and sources have every acknowledged message, once and in order.
//!
//! That a copy holds nothing but what was published, under the number that the stream gave it, is the ledger's matter.

use std::collections::HashSet;

use super::history::{Answer, Request};
use super::ledger::{Ledger, Message};
use super::violation::{Findings, Promise};

pub(super) fn check(ledger: &Ledger<'_>, findings: &mut Findings<'_>) {
    for (id, op) in ledger.history.ops() {
        let (Request::ReadCopy(copy), Some(Answer::Messages(seen))) = (&op.request, &op.answer) else { continue };
        for pair in seen.windows(2).filter(|pair| pair[0].seq >= pair[1].seq) {
            let summary = format_args!("the {copy} has seq {} behind seq {}", pair[1], pair[0]);
            findings.report(Promise::Copied, &[id], summary);
        }
        let copied: HashSet<u64> = seen.iter().map(|seen| seen.seq).collect();
        for Message { seq, id: publish, .. } in &ledger.messages {
            if ledger.history.op(*publish).end < op.begin && !copied.contains(seq) {
                findings.report(Promise::Copied, &[*publish, id], format_args!("the {copy} lacks seq {seq}"));
            }
        }
    }
}
