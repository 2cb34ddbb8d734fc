//! Encrypted connections, with `rustls` or with the library of the system.

#[cfg(not(feature = "tls-rustls-no-provider"))]
mod native;
#[cfg(feature = "tls-rustls-no-provider")]
mod with_rustls;

use redis::{Client, ConnectionAddr, ConnectionInfo, TlsCertificates};

#[cfg(not(feature = "tls-rustls-no-provider"))]
pub(crate) use self::native::Tls;
#[cfg(feature = "tls-rustls-no-provider")]
pub(crate) use self::with_rustls::Tls;
use crate::backend::{ErrorKind, redis::error::Failure};

/// Returns the TLS settings for an address, unless it is not encrypted.
///
/// If the system has no CAs, it leaves the certificates in `info` to the client library, in which the application may have enabled those of
/// `webpki-roots`.
pub(crate) fn configure(info: &mut ConnectionInfo, certificates: &TlsCertificates) -> Result<Option<Tls>, Failure> {
    let ConnectionAddr::TcpTls { insecure, .. } = *info.addr() else { return Ok(None) };
    if certificates.root_cert.as_ref().is_some_and(|pem| !String::from_utf8_lossy(pem).contains("BEGIN CERTIFICATE")) {
        return Err(unusable("that of the CA is missing"));
    }

    #[cfg(feature = "tls-rustls-no-provider")]
    let tls = Tls::new(with_rustls::provider()?, certificates, insecure).map_err(unusable)?;
    #[cfg(not(feature = "tls-rustls-no-provider"))]
    let tls = Some(Tls::new(certificates, insecure).map_err(unusable)?);
    if tls.is_none() {
        let client = Client::build_with_tls(info.clone(), certificates.clone()).map_err(unusable)?;
        info.clone_from(client.get_connection_info());
    }
    Ok(tls)
}

fn unusable(problem: impl std::fmt::Display) -> Failure {
    let message = format!("the certificates for redis cannot be used ({problem}); check that they are in PEM format");
    Failure::new(ErrorKind::Config, message)
}
