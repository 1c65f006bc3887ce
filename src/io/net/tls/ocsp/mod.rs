//! OCSP: responses about this server's certificates, and about those of its peers.
//!
//! The contexts of one configuration are loaded through an [`Ocsp`]. That gets the first staples while the control
//! thread waits, and renews them on a thread of its own (`stapling`); no handshake waits for a staple. A peer is
//! checked by the task of its own handshake, after that and before any of its bytes is used (`peers`).
//!
//! Routes and gateways of a server that staples have to prove their status. One that is dialled does so by its staple.
//! rustls neither sends nor takes a staple with a client's certificate, so the responder is asked about one that dials.

mod peers;
mod responder;
mod stapling;

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use crossbeam_channel::{Receiver, never};

pub(crate) use peers::check_peer;

use crate::config::Options;
use crate::io::disk::layout;
use crate::shard::snapshot::ConnKind;
use crate::wire::tls::ocsp::{
    Cache, CacheOptions, Inherited, OwnCertificate, PeerCheck, StaplingMode, StaplingOptions,
};
use crate::wire::tls::{ClientContext, Context, LoadError, TlsOptions};
use stapling::{Renewal, Renewals};

/// OCSP under one configuration. Its staples are renewed until it is dropped.
#[derive(Debug)]
pub(crate) struct Ocsp {
    options: StaplingOptions,
    /// Where staples outlive the process.
    directory: Option<PathBuf>,
    cache: Cache,
    /// nats-server's file beside the cache, read when the first context checks peers.
    cache_file: OnceLock<Option<Arc<Inherited>>>,
    /// One for each certificate, however many blocks name it.
    staples: Vec<Arc<Renewal>>,
    /// Those of the configuration before, so that a reload does not depend on the responder.
    inherited: Vec<Arc<Renewal>>,
    /// Held for its thread.
    _renewals: Option<Renewals>,
    revocations: Receiver<String>,
}

impl Ocsp {
    /// Begins with what is known from `before`.
    pub(crate) fn new(options: &Options, before: Option<&Self>) -> Self {
        let mut cache = before.map(|before| before.cache.clone()).unwrap_or_default();
        cache.options = options.ocsp_cache.clone();
        let of_jetstream = options.jetstream.as_ref().and_then(|jetstream| jetstream.store_dir.as_ref());
        Self {
            options: options.ocsp.clone(),
            directory: of_jetstream.or(options.store_dir.as_ref()).map(|store| store.join(layout::OCSP)),
            cache,
            cache_file: OnceLock::new(),
            staples: Vec::new(),
            inherited: before.map(|before| before.staples.clone()).unwrap_or_default(),
            _renewals: None,
            revocations: never(),
        }
    }

    /// Loads the context of a listener, with its staples.
    ///
    /// # Errors
    /// As [`Context::load`]; or there is no staple that the mode lets the server run with.
    pub(crate) fn accepting(&mut self, tls: &TlsOptions, kind: ConnKind) -> Result<Context, LoadError> {
        let mut context = Context::load(tls)?;
        if self.staple(context.certificates(), tls, kind)? && kind != ConnKind::Client {
            context.demand_status(&self.options.urls);
        }
        self.share_cache(&mut context.peer_checks, kind);
        Ok(context)
    }

    /// Loads the context for dialling other servers.
    ///
    /// # Errors
    /// As [`Ocsp::accepting`].
    pub(crate) fn dialling(&mut self, tls: &TlsOptions, kind: ConnKind) -> Result<ClientContext, LoadError> {
        let mut context = ClientContext::load_with_peer_checks(tls)?;
        if self.staple(context.certificates(), tls, kind)? {
            context.exchange_staples(tls, kind.name())?;
        }
        self.share_cache(&mut context.peer_checks, kind);
        Ok(context)
    }

    /// Begins to renew, when all contexts have been loaded.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub(crate) fn start(&mut self) -> io::Result<()> {
        self.inherited.clear();
        if !self.staples.is_empty() {
            let (renewals, revocations) = Renewals::start(self.staples.clone())?;
            (self._renewals, self.revocations) = (Some(renewals), revocations);
        }
        Ok(())
    }

    /// Its content is the same for all configurations.
    pub(crate) fn cache(&self) -> Cache {
        self.cache.clone()
    }

    /// Tells why the server has to stop: a certificate of its own is no longer good.
    pub(crate) fn revocations(&self) -> &Receiver<String> {
        &self.revocations
    }

    /// Gives a further context of the same certificates their staples.
    pub(crate) fn share_staples(&self, context: &Context) {
        for certificate in context.certificates() {
            if let Some(renewal) = find(&self.staples, certificate) {
                certificate.staple.get_or_init(|| renewal.staple.clone());
            }
        }
    }

    fn share_cache(&self, checks: &mut [PeerCheck], kind: ConnKind) {
        for check in checks {
            (check.cache, check.kind) = (self.cache.clone(), kind.name());
            check.cache.inherited.clone_from(self.cache_file.get_or_init(|| read_cache_file(&self.cache.options)));
        }
    }

    /// Gives staples to those of `certificates` that are to have one. Whether there are any.
    fn staple(&mut self, certificates: &[OwnCertificate], tls: &TlsOptions, kind: ConnKind) -> Result<bool, LoadError> {
        let mut has_any = false;
        // As in the reference, leafnodes get no staples.
        for certificate in certificates.iter().filter(|_| kind != ConnKind::Leafnode) {
            if self.options.mode != StaplingMode::Always && !certificate.must_staple() {
                continue;
            }
            if self.options.mode == StaplingMode::Never {
                tracing::warn!("Certificate at '{}' has MustStaple but OCSP is disabled", certificate.file.display());
                continue;
            }
            let renewal = match find(&self.staples, certificate) {
                Some(renewal) => renewal.clone(),
                None => {
                    let file =
                        self.directory.as_ref().map(|directory| directory.join(stapling::file_name(certificate)));
                    let inherited = find(&self.inherited, certificate).map(|renewal| renewal.staple.get().0);
                    let kept = inherited.or_else(|| fs::read(file.as_ref()?).ok());
                    let renewal = Renewal::first(certificate, tls, kind, &self.options, file, kept);
                    let renewal = Arc::new(renewal.map_err(LoadError)?);
                    self.staples.push(renewal.clone());
                    renewal
                }
            };
            certificate.staple.get_or_init(|| renewal.staple.clone());
            has_any = true;
        }
        Ok(has_any)
    }
}

fn read_cache_file(options: &CacheOptions) -> Option<Arc<Inherited>> {
    let file = options.is_on.then(|| options.directory.join(Inherited::FILE))?;
    let loaded = Inherited::load(&file).inspect_err(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(
                "Unable to load the OCSP revocations in {}: {error}; they are ignored; repair or remove that file",
                file.display()
            );
        }
    });
    loaded.ok().map(Arc::new)
}

fn find<'a>(among: &'a [Arc<Renewal>], certificate: &OwnCertificate) -> Option<&'a Arc<Renewal>> {
    among.iter().find(|renewal| renewal.certificate == certificate.der())
}

/// Writes a response so that no reader finds a part of it. Failure is logged: the server works without the file.
async fn save(file: PathBuf, response: Vec<u8>) {
    let write = move || {
        // Servers may share the directory.
        let fresh = file.with_extension(format!("{:x}.tmp", fastrand::u64(..)));
        let made = file.parent().map_or(Ok(()), fs::create_dir_all);
        if let Err(error) = made.and_then(|()| fs::write(&fresh, response)).and_then(|()| fs::rename(&fresh, &file)) {
            let _ = fs::remove_file(&fresh);
            tracing::warn!(
                "Unable to save the OCSP response in {}: {error}; \
                 the next start needs the responder; check the permissions",
                file.display()
            );
        }
    };
    // It fails only with the end of the runtime.
    let _ = tokio::task::spawn_blocking(write).await;
}
