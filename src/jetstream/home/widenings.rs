//! Updates by which a stream of a cluster has got other subjects. What was sent to those before may be in another stream.

use super::Context;
use crate::base::subject;
use crate::jetstream::cluster::Fence;
use crate::jetstream::listening::Pattern;

/// A route that is further behind is refused on all subjects.
const UPDATES_MAX: usize = 64;

/// Oldest first: the fence of each update, and the subscriptions that it does not concern.
#[derive(Clone, Debug, Default)]
pub(super) struct Widenings(Vec<(Fence, Vec<Pattern>)>);

impl Widenings {
    /// Raises the fence for an update of a stream that has listened to `former`.
    pub(super) fn add(&mut self, context: &mut Context<'_>, former: Vec<Pattern>) {
        self.0.retain(|(fence, _)| !context.server.fences.is_passed(*fence));
        if self.0.len() == UPDATES_MAX {
            self.0.remove(0);
            self.0[0].1.clear();
        }
        self.0.push((context.server.fences.raise(context.out), former));
    }

    /// `None` for a subject that the stream has had all the time.
    pub(super) fn fence_of(&self, subject: &[u8]) -> Option<Fence> {
        let is_new = |former: &[Pattern]| !former.iter().any(|(_, pattern)| subject::matches(pattern, subject));
        self.0.iter().rfind(|(_, former)| is_new(former)).map(|(fence, _)| *fence)
    }
}
