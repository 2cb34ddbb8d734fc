//! TLS with the library of the system.

use std::io;

use redis::TlsCertificates;
use tokio::net::TcpStream;
use tokio_native_tls::{
    TlsConnector, TlsStream,
    native_tls::{self, Certificate, Identity},
};

/// Whom a client trusts, and its own certificate.
#[derive(Clone, Debug)]
pub(crate) struct Tls(TlsConnector);

impl Tls {
    pub(super) fn new(certificates: &TlsCertificates, is_insecure: bool) -> native_tls::Result<Self> {
        let mut builder = native_tls::TlsConnector::builder();
        builder.danger_accept_invalid_certs(is_insecure).danger_accept_invalid_hostnames(is_insecure);
        if let Some(pem) = &certificates.root_cert {
            builder.disable_built_in_roots(true);
            // `from_pem` reads only the first certificate of a bundle.
            let pem = String::from_utf8_lossy(pem);
            for (start, _) in pem.match_indices("-----BEGIN CERTIFICATE-----") {
                let first = pem[start..].split_inclusive("-----END CERTIFICATE-----").next().unwrap_or_default();
                builder.add_root_certificate(Certificate::from_pem(first.as_bytes())?);
            }
        }
        if let Some(client) = &certificates.client_tls {
            builder.identity(Identity::from_pkcs8(&client.client_cert, &client.client_key)?);
        }
        Ok(Self(builder.build()?.into()))
    }

    /// Connects to a server whose certificate has one of these names. The library verifies one name in each handshake.
    pub(crate) async fn connect<F: Future<Output = io::Result<TcpStream>>>(
        &self,
        names: &[String],
        tcp: impl Fn() -> F,
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut first_error = None;
        for name in names {
            match self.0.connect(name, tcp().await?).await {
                Ok(stream) => return Ok(stream),
                Err(error) => drop(first_error.get_or_insert(error)),
            }
        }
        Err(io::Error::other(first_error.expect("a server has at least one name")))
    }
}
