//! TLS with `rustls`.

use std::{io, panic::catch_unwind, sync::Arc};

use redis::TlsCertificates;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::backend::{ErrorKind, redis::error::Failure};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Whom a client trusts, and its own certificate.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    config: Arc<ClientConfig>,
    /// `None` accepts any certificate.
    trusted: Option<Arc<Trusted>>,
}

#[derive(Debug)]
struct Trusted {
    roots: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

/// Accepts a certificate with any of several names, where `rustls` accepts one name.
#[derive(Debug)]
struct Verifier {
    names: Vec<ServerName<'static>>,
    trusted: Option<Arc<Trusted>>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Returns the crypto provider of the process. Chooses one unless the application has done that.
#[allow(
    deprecated,
    reason = "`aws-lc-rs` takes minutes to compile, and nothing else finds the provider in the features"
)]
pub(super) fn provider() -> Result<Arc<CryptoProvider>, Failure> {
    // An error means that one is installed already.
    #[cfg(feature = "tls-rustls")]
    let _ = rustls::crypto::ring::default_provider().install_default();

    // Only this function installs the provider that the features of `rustls` name, and it panics unless they name exactly one.
    catch_unwind(|| Arc::clone(ClientConfig::builder().crypto_provider())).map_err(|_| {
        let message = "rustls has no crypto provider; call `CryptoProvider::install_default` before you connect to redis, or \
                       enable the feature `tls-rustls` of tower-singleflight";
        Failure::new(ErrorKind::Config, message)
    })
}

impl Tls {
    /// Returns `None` if there is no CA to trust.
    pub(super) fn new(
        provider: Arc<CryptoProvider>,
        certificates: &TlsCertificates,
        is_insecure: bool,
    ) -> Result<Option<Self>, BoxError> {
        let trusted =
            if is_insecure { None } else { Some(Arc::new(Trusted::load(certificates.root_cert.as_deref())?)) };
        if trusted.as_ref().is_some_and(|trusted| trusted.roots.is_empty()) {
            return Ok(None);
        }

        // Each connection replaces these roots with its verifier.
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = builder.with_root_certificates(RootCertStore::empty());
        let config = match &certificates.client_tls {
            None => builder.with_no_client_auth(),
            Some(client) => {
                let chain = CertificateDer::pem_slice_iter(&client.client_cert).collect::<Result<_, _>>()?;
                builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(&client.client_key)?)?
            }
        };
        Ok(Some(Self { config: Arc::new(config), trusted }))
    }

    /// Connects to a server whose certificate has one of these names. The first one is sent as SNI.
    pub(crate) async fn connect<F: Future<Output = io::Result<TcpStream>>>(
        &self,
        names: &[String],
        tcp: impl Fn() -> F,
    ) -> io::Result<TlsStream<TcpStream>> {
        let names: Vec<_> = names.iter().filter_map(|name| ServerName::try_from(name.clone()).ok()).collect();
        let first = names.first().cloned().ok_or_else(|| io::Error::other("no certificate can have this host name"))?;

        let mut config = ClientConfig::clone(&self.config);
        let algorithms = config.crypto_provider().signature_verification_algorithms;
        let verifier = Verifier { names, trusted: self.trusted.clone(), algorithms };
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        TlsConnector::from(Arc::new(config)).connect(first, tcp().await?).await
    }
}

impl Trusted {
    /// Reads the certificates in `pem`, or else those of the system.
    fn load(pem: Option<&[u8]>) -> Result<Self, BoxError> {
        let certificates = match pem {
            Some(pem) => CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>()?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = RootCertStore::empty();
        let (_, unreadable) = roots.add_parsable_certificates(certificates.iter().cloned());
        if unreadable > 0 && pem.is_some() {
            return Err("that of a CA is malformed".into());
        }
        Ok(Self { roots, certificates })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        first_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(certificate)?;

        let all = self.algorithms.all;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &trusted.roots, intermediates, now, all) {
            // `openssl req -x509` marks a self-signed certificate as a CA. Its dates were checked before this error.
            Err(Error::InvalidCertificate(CertificateError::Other(error)))
                if error.to_string().contains("CaUsedAsEndEntity") && trusted.certificates.contains(certificate) => {}
            signed => signed?,
        }

        if !self.names.iter().any(|name| verify_server_name(&parsed, name).is_ok()) {
            verify_server_name(&parsed, first_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
