//! The nkey with which this server logs in at another one.

use std::io::Read as _;
use std::path::Path;

use data_encoding::BASE64URL_NOPAD;
use nkeys::KeyPair;

use crate::base::text::without_mark;
use crate::io::disk::regular_file;

/// Longest file of credentials.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A user's private key, and the JWT about it if there is one.
pub(crate) struct Signer {
    pub(crate) jwt: Option<String>,
    pair: KeyPair,
}

impl Signer {
    pub(crate) fn from_seed(seed: &str) -> Result<Self, String> {
        let pair = KeyPair::from_seed(seed).map_err(|_| "malformed seed of an nkey")?;
        Ok(Self { jwt: None, pair })
    }

    /// Reads a `.creds` file, or one that holds only a seed.
    pub(crate) fn from_file(path: &Path) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let file = regular_file::open_to_read(path);
        let read = file.and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
        let signer = read.map_err(|error| error.to_string()).and_then(|_| Self::parse(&bytes));
        signer.map_err(|cause| format!("credentials file {path:?}: {cause}"))
    }

    /// JWT and seed have a line each, and are told from the text around them by how they begin.
    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = String::from_utf8_lossy(without_mark(bytes)?);
        let line = |start| text.lines().map(str::trim).find(|line| line.starts_with(start) && !line.contains(' '));
        let seed = line("SU").ok_or("it holds no seed of a user nkey")?;
        Ok(Self { jwt: line("ey").map(str::to_owned), ..Self::from_seed(seed)? })
    }

    /// Adds the signature to the options of a client's CONNECT, and the JWT or else the public key.
    pub(crate) fn sign_options(&self, options: &mut serde_json::Value, nonce: &str) -> Result<(), String> {
        options["sig"] = self.sign(nonce)?.into();
        match &self.jwt {
            Some(jwt) => options["jwt"] = jwt.as_str().into(),
            None => options["nkey"] = self.public_key().into(),
        }
        Ok(())
    }

    pub(crate) fn public_key(&self) -> String {
        self.pair.public_key()
    }

    /// The signature of a nonce, as CONNECT has it.
    pub(crate) fn sign(&self, nonce: &str) -> Result<String, String> {
        let signature = self.pair.sign(nonce.as_bytes()).map_err(|error| format!("signing the nonce: {error}"))?;
        Ok(BASE64URL_NOPAD.encode(&signature))
    }
}
