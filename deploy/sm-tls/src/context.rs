//! Loads the SM2 certificates from one PEM file, and configures Tongsuo to accept only the national algorithms.
//!
//! TLCP uses two certificates: one to sign, and one to encrypt the key exchange. RFC 8998 uses only the first. The file
//! has the signing key before the encryption key, and the certificates of both keys and of their CAs in any order.

use std::path::{Path, PathBuf};
use std::{fs, io};

use variant_ssl::error::ErrorStack;
use variant_ssl::pkey::{KeyType, PKey, Private};
use variant_ssl::ssl::{SslContext, SslMethod, SslOptions};
use variant_ssl::x509::X509;

/// The cipher suites of RFC 8998.
const TLS_1_3_SUITES: &str = "TLS_SM4_GCM_SM3:TLS_SM4_CCM_SM3";
/// The TLCP suites that need no client certificate.
const TLCP_SUITES: &str = "ECC-SM2-SM4-GCM-SM3:ECC-SM2-SM4-CBC-SM3";
const END_OF_KEY: &str = "PRIVATE KEY-----\n";

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, io::Error),
    #[error(
        "{0} has {1} private keys; put the signing key first, and for TLCP the encryption key second"
    )]
    KeyCount(PathBuf, usize),
    #[error("{0} has a private key without its certificate")]
    NoCertificate(PathBuf),
    #[error("{0} has a key that is not an SM2 key")]
    NotSm2(PathBuf),
    #[error("Tongsuo refuses the certificates: {0}")]
    Tongsuo(#[from] ErrorStack),
    #[error(transparent)]
    System(#[from] io::Error),
}

/// Builds the server's configuration. It offers TLCP only if the file has an encryption key.
pub(crate) fn load(file: &Path) -> Result<SslContext, Error> {
    let text = fs::read_to_string(file).map_err(|error| Error::Read(file.to_owned(), error))?;
    let mut certificates = X509::stack_from_pem(text.as_bytes())?;

    let mut pairs = Vec::new();
    for key in private_keys(&text.replace('\r', ""))? {
        let has_key = |certificate: &X509| {
            let public = certificate.public_key();
            public.is_ok_and(|public| public.public_eq(&key))
        };
        let position = certificates.iter().position(has_key);
        let position = position.ok_or_else(|| Error::NoCertificate(file.to_owned()))?;
        if key.is_a(KeyType::EC) || key.is_a(KeyType::RSA) || key.is_a(KeyType::ED25519) {
            return Err(Error::NotSm2(file.to_owned()));
        }
        pairs.push((certificates.remove(position), key));
    }

    let ((certificate, key), encryption) = match pairs.as_slice() {
        [signing] => (signing, None),
        [signing, encryption] => (signing, Some(encryption)),
        _ => return Err(Error::KeyCount(file.to_owned(), pairs.len())),
    };

    let mut builder = SslContext::builder(SslMethod::tls_server())?;
    builder.set_ciphersuites(TLS_1_3_SUITES)?;
    builder.set_cipher_list(TLCP_SUITES)?;
    builder.set_groups_list("curveSM2")?;
    // Tongsuo does not enable this signature scheme by default.
    builder.set_sigalgs_list("sm2sig_sm3")?;
    builder.set_certificate(certificate)?;
    builder.set_private_key(key)?;

    if let Some((encryption_certificate, encryption_key)) = encryption {
        builder.enable_ntls();
        // Tongsuo 8.5 takes TLCP for TLS 1.0, whose CBC mode needs empty records, and then cannot write any data. TLCP has
        // explicit initialization vectors, so it is safe without such records.
        builder.set_options(SslOptions::DONT_INSERT_EMPTY_FRAGMENTS);
        builder.set_sign_certificate(certificate)?;
        builder.set_sign_private_key(key)?;
        builder.set_enc_certificate(encryption_certificate)?;
        builder.set_enc_private_key(encryption_key)?;
    }

    for issuer in certificates {
        builder.add_extra_chain_cert(issuer)?;
    }
    Ok(builder.build())
}

/// Parses all private keys of a PEM text. Tongsuo's parser returns only the first key of its input.
fn private_keys(text: &str) -> Result<Vec<PKey<Private>>, ErrorStack> {
    let mut keys = Vec::new();
    let mut pending = String::new();

    for line in text.lines() {
        pending.push_str(line);
        pending.push('\n');
        if line.starts_with("-----END") && pending.ends_with(END_OF_KEY) {
            // With an empty passphrase, an encrypted key is an error instead of a prompt.
            let key = PKey::private_key_from_pem_passphrase(pending.as_bytes(), b"")?;
            keys.push(key);
            pending.clear();
        }
    }

    Ok(keys)
}
