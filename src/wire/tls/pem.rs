//! Certificates and keys from PEM files as people save them: with a byte-order mark, any ends of lines, blanks around
//! lines, and text around the sections.

use std::fmt::Display;
use std::fs;
use std::path::Path;

use rustls_pki_types::pem::{Error, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::base::text::without_mark;

/// The certificates in a file: at least one.
///
/// # Errors
/// What is wrong with the file, in one line that names it.
pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let all = certificate_sections(file)?.into_iter().collect::<Result<Vec<_>, _>>();
    all.map_err(|error| damaged("certificate", file, &error))
}

/// The sections for certificates in a file, at least one, each with its contents or what is wrong with it. A damaged
/// one does not hide those behind it.
///
/// # Errors
/// When the file cannot be read, or has no such section.
pub(crate) fn certificate_sections(file: &Path) -> Result<Vec<Result<CertificateDer<'static>, String>>, String> {
    let text = read(file)?;
    let mut all = Vec::new();
    let mut open: Option<Vec<&[u8]>> = None;
    for line in text.split(|byte| *byte == b'\n') {
        if line.starts_with(b"-----BEGIN ") {
            all.extend(open.take().map(|lines| certificate(&lines)));
            open = (label(line) == b"BEGIN CERTIFICATE").then(Vec::new);
        }
        if let Some(lines) = &mut open {
            lines.push(line);
        }
        if line.starts_with(b"-----END ") {
            all.extend(open.take().map(|lines| certificate(&lines)));
        }
    }
    all.extend(open.map(|lines| certificate(&lines)));
    if all.is_empty() { Err(missing("a certificate", "x509", file, &text)) } else { Ok(all) }
}

/// What stands between the dashes of a section's first or last line.
fn label(line: &[u8]) -> &[u8] {
    let is_text = |byte: &u8| *byte != b'-';
    let (first, last) = (line.iter().position(is_text), line.iter().rposition(is_text));
    first.zip(last).map_or(&[], |(first, last)| &line[first..=last])
}

/// The contents of one section.
fn certificate(lines: &[&[u8]]) -> Result<CertificateDer<'static>, String> {
    CertificateDer::from_pem_slice(&lines.join(&b'\n')).map_err(|error| match error {
        Error::MissingSectionEnd { .. } => "its PEM section has no end".to_owned(),
        error => error.to_string(),
    })
}

/// The first private key in a file.
///
/// # Errors
/// As of [`certificates`].
pub(crate) fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let text = read(file)?;
    let is_encrypted =
        |line: &[u8]| line == b"-----BEGIN ENCRYPTED PRIVATE KEY-----" || line == b"Proc-Type: 4,ENCRYPTED";
    match PrivateKeyDer::pem_slice_iter(&text).next() {
        Some(Ok(key)) => Ok(key),
        _ if text.split(|byte| *byte == b'\n').any(is_encrypted) => Err(damaged(
            "private key",
            file,
            &"it is protected by a password; 'openssl pkey -in FILE -out NEW' writes it without",
        )),
        Some(Err(error)) => Err(damaged("private key", file, &without_content(&error))),
        None => Err(missing("a private key", "pkey", file, &text)),
    }
}

/// The lines of a file, clean. A mark may stand before each: files are put together of others.
fn read(file: &Path) -> Result<Vec<u8>, String> {
    let bytes = fs::read(file).map_err(|error| format!("open {}: {error}", file.display()))?;
    let text = without_mark(&bytes).map_err(|what| format!("{}: {what}", file.display()))?;
    let clean = |line| without_mark(line).unwrap_or(line).trim_ascii();
    let lines: Vec<&[u8]> = text.split(|byte| matches!(byte, b'\n' | b'\r')).map(clean).collect();
    Ok(lines.join(&b'\n'))
}

/// These errors quote a line, which is a whole key if its ends of lines are lost.
fn without_content(error: &Error) -> String {
    match error {
        Error::MissingSectionEnd { .. } | Error::IllegalSectionStart { .. } => {
            "each section needs BEGIN and END on lines of their own".to_owned()
        }
        other => other.to_string(),
    }
}

pub(super) fn damaged(what: &str, file: &Path, error: &dyn Display) -> String {
    format!("error parsing {what} {}: {error}", file.display())
}

/// There is no section of this kind. The contents of one without its frame are known by their first byte.
fn missing(what: &str, command: &str, file: &Path, text: &[u8]) -> String {
    let is_der = text.first() == Some(&0x30) && text.get(1).is_some_and(|byte| byte & 0x80 != 0);
    let hint = if is_der {
        format!("; it may be DER, of which 'openssl {command} -inform der -in FILE -out NEW' makes PEM")
    } else {
        String::new()
    };
    format!("there is no PEM section with {what} in {}{hint}", file.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What editors and tools of other systems do to a file changes nothing; what cannot be read is named.
    #[test]
    fn files_as_people_save_them() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a.pem");
        let pair = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
        let clean = format!("{}{}", pair.cert.pem(), pair.signing_key.serialize_pem());
        let marked = clean.replace("-----BEGIN", "\u{feff}-----BEGIN");
        for text in [
            clean.clone(),
            marked.clone(),
            clean.replace('\n', "\r\n"),
            marked.replace('\n', "\r"),
            clean.replace('\n', " \t\n"),
            clean.replace("-----BEGIN", "Bag Attributes\n  name: caf\u{e9}\nsubject=CN = a\n  -----BEGIN"),
            clean.replace('\n', "\n\n") + "the end",
        ] {
            fs::write(&file, &text).unwrap();
            assert_eq!(certificates(&file).as_deref(), Ok(&[pair.cert.der().clone()][..]), "{text}");
            assert_eq!(private_key(&file).unwrap().secret_der(), pair.signing_key.serialize_der(), "{text}");
        }
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let locked = clean.replace("PRIVATE", "ENCRYPTED PRIVATE");
        for (bytes, certificate, key) in [
            (&utf16[..], "UTF-16", "UTF-16"),
            (pair.cert.der(), "openssl x509 -inform der", "openssl pkey -inform der"),
            (b"", "no PEM section with a certificate", "no PEM section with a private key"),
            (locked.as_bytes(), "", "protected by a password"),
            (&clean.as_bytes()[..100], "error parsing certificate", "a.pem"),
        ] {
            fs::write(&file, bytes).unwrap();
            let said = certificates(&file).err().unwrap_or_default();
            assert!(said.contains(certificate) && !said.contains('\n'), "{said}");
            let said = private_key(&file).unwrap_err();
            assert!(said.contains(key) && said.contains("a.pem") && !said.contains('\n'), "{said}");
        }
    }

    /// Each damaged section counts for itself, and other kinds of sections do not count.
    #[test]
    fn damaged_sections() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a.pem");
        let pair = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
        let good = pair.cert.pem();
        for (damaged, reason) in [
            ("-----BEGIN CERTIFICATE-----\n$$$$\n-----END CERTIFICATE-----\n", Some("base64")),
            (&good[..100], Some("no end")),
            (&good.replace("END CERT", "END CART"), Some("no end")),
            (&good.replace("CERTIFICATE-----\nM", "CERTIFICATE-----\nProc-Type: x\n\nM"), Some("base64")),
            (&good.replace("BEGIN CERTIFICATE-----", "BEGIN CERTIFICATE---"), Some("section start")),
            ("-----BEGIN PUBLIC KEY-----\n$$$$\n-----END PUBLIC KEY-----\n", None),
        ] {
            for (text, at) in [(format!("{damaged}\n{good}"), 0), (format!("{good}{damaged}"), 1)] {
                fs::write(&file, &text).unwrap();
                let mut sections = certificate_sections(&file).unwrap();
                if let Some(reason) = reason {
                    let said = sections.remove(at).unwrap_err();
                    assert!(said.contains(reason) && !said.contains('\n'), "{said}: {text}");
                }
                assert_eq!(sections, [Ok(pair.cert.der().clone())], "{text}");
                assert_eq!(certificates(&file).is_err(), reason.is_some(), "{text}");
            }
        }
    }
}
