//! Certificate policies along a path: RFC 5280, section 6.1.
//!
//! The server asks for no particular policy. So a path fails only if one of its certificates requires an explicit
//! policy and none is valid from top to bottom. That needs just the lowest level of the RFC's policy tree, as a set,
//! which cannot grow beyond the policies that the certificates name.

use std::collections::HashSet;

use x509_parser::prelude::{ParsedExtension, X509Certificate};

/// `anyPolicy`, 2.5.29.32.0. Policies are the contents of their DER encoding.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// The state of the validation between two certificates.
struct Validation<'a> {
    /// The policies that the next certificate can continue.
    valid: HashSet<&'a [u8]>,
    /// How many more certificates may come before a valid policy is required, mappings end and `anyPolicy` ends.
    explicit_policy: u32,
    policy_mapping: u32,
    inhibit_any_policy: u32,
}

/// Whether the policies of a path are valid. `intermediates` go from the top down, without the trust anchor.
pub(super) fn are_valid<'a>(
    intermediates: impl Iterator<Item = &'a X509Certificate<'a>>,
    leaf: &'a X509Certificate<'a>,
) -> bool {
    let mut state = Validation {
        valid: HashSet::from([ANY]),
        explicit_policy: u32::MAX,
        policy_mapping: u32::MAX,
        inhibit_any_policy: u32::MAX,
    };
    for certificate in intermediates {
        let is_self_issued = certificate.subject().as_raw() == certificate.issuer().as_raw();
        state.intersect(certificate, is_self_issued || state.inhibit_any_policy > 0);
        if !state.map(certificate) {
            return false;
        }
        state.constrain(certificate, u32::from(!is_self_issued));
    }
    state.intersect(leaf, state.inhibit_any_policy > 0);
    state.constrain(leaf, 1);
    state.explicit_policy > 0 || !state.valid.is_empty()
}

impl<'a> Validation<'a> {
    /// Keeps the policies that the certificate continues: 6.1.3 (d) and (e).
    fn intersect(&mut self, certificate: &'a X509Certificate<'a>, allows_any: bool) {
        let mut named = HashSet::new();
        for extension in certificate.extensions() {
            if let ParsedExtension::CertificatePolicies(policies) = extension.parsed_extension() {
                named.extend(policies.iter().map(|policy| policy.policy_id.as_bytes()));
            }
        }
        let continues_all = named.remove(ANY) && allows_any;
        named.retain(|policy| self.covers(policy));
        if !continues_all {
            self.valid.clear();
        }
        self.valid.extend(named);
    }

    /// Applies the certificate's mappings: 6.1.4 (a) and (b). `false` if one from or to `anyPolicy` would apply.
    fn map(&mut self, certificate: &'a X509Certificate<'a>) -> bool {
        for extension in certificate.extensions() {
            let ParsedExtension::PolicyMappings(says) = extension.parsed_extension() else { continue };
            let pairs = says.mappings.iter();
            let pairs =
                pairs.map(|pair| [&pair.issuer_domain_policy, &pair.subject_domain_policy].map(|id| id.as_bytes()));
            let applies = self.policy_mapping > 0 && !self.valid.is_empty();
            if applies && pairs.clone().any(|pair| pair.contains(&ANY)) {
                return false;
            }
            let mapped: Vec<_> = pairs.clone().filter(|[from, _]| applies && self.covers(from)).collect();
            for [from, _] in pairs {
                self.valid.remove(from);
            }
            self.valid.extend(mapped.into_iter().map(|[_, to]| to));
        }
        true
    }

    /// Counts the certificate as `steps`, then takes over its constraints: 6.1.4 (h) to (j), 6.1.5 (a) and (b).
    fn constrain(&mut self, certificate: &X509Certificate<'_>, steps: u32) {
        for counter in [&mut self.explicit_policy, &mut self.policy_mapping, &mut self.inhibit_any_policy] {
            *counter = counter.saturating_sub(steps);
        }
        let lower = |counter: &mut u32, to: Option<u32>| *counter = to.unwrap_or(u32::MAX).min(*counter);
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::PolicyConstraints(says) => {
                    lower(&mut self.explicit_policy, says.require_explicit_policy);
                    lower(&mut self.policy_mapping, says.inhibit_policy_mapping);
                }
                ParsedExtension::InhibitAnyPolicy(says) => lower(&mut self.inhibit_any_policy, Some(says.skip_certs)),
                _ => {}
            }
        }
    }

    fn covers(&self, policy: &[u8]) -> bool {
        self.valid.contains(policy) || self.valid.contains(ANY)
    }
}
