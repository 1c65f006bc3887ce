//! The switch by which a simulator breaks one rule of a layer, to show that it would notice.

/// Defines `broken` and, for unit tests, `break_rule` for a type of rules. Each type has a switch of its own.
macro_rules! breakable {
    ($rule:ty) => {
        /// Rules are never broken.
        #[cfg(not(test))]
        #[inline(always)]
        pub(crate) const fn broken(_: $rule) -> bool {
            false
        }

        #[cfg(test)]
        thread_local! {
            static BROKEN: std::cell::Cell<Option<$rule>> = const { std::cell::Cell::new(None) };
        }

        /// Whether `rule` is broken on this thread.
        #[cfg(test)]
        pub(crate) fn broken(rule: $rule) -> bool {
            BROKEN.get() == Some(rule)
        }

        /// Breaks `rule` for all that runs on this thread, or none.
        #[cfg(test)]
        pub(crate) fn break_rule(rule: Option<$rule>) {
            BROKEN.set(rule);
        }
    };
}

pub(crate) use breakable;
