//! An API server without objects, which can also be its own HTTP, HTTPS or SOCKS proxy.

use std::io::{BufRead, BufReader, Read, Result, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, ServerConfig, ServerConnection, SignatureScheme, StreamOwned,
};

const EMPTY_LIST: &str = r#"{"metadata": {"resourceVersion": "1"}, "items": []}"#;

pub(crate) struct Mock {
    pub(crate) port: u16,
    requests: Arc<Mutex<Vec<String>>>,
}

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// A stream that can be peeked at.
struct Peer(BufReader<Box<dyn Stream>>);

impl Mock {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let log = Arc::clone(&requests);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let log = Arc::clone(&log);
                thread::spawn(move || serve(Peer::new(stream), &log));
            }
        });
        Self { port, requests }
    }

    /// The requests since the last call. Each is the text of its handshakes and its header.
    pub(crate) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.requests.lock())
    }
}

/// Recognizes each layer by its first byte, and answers one request.
fn serve(mut peer: Peer, log: &Mutex<Vec<String>>) -> Result<()> {
    let mut seen = String::new();
    loop {
        match peer.0.fill_buf()?.first() {
            None => return Ok(()),
            Some(0x16) => {
                let mut tls = ServerConnection::new(tls_config()).unwrap();
                tls.complete_io(&mut peer)?;
                seen += if tls.peer_certificates().is_some() {
                    "TLS with certificate\n"
                } else {
                    "TLS anonymous\n"
                };
                peer = Peer::new(StreamOwned::new(tls, peer));
            }
            Some(0x05) => seen += &peer.accept_socks()?,
            Some(b'C') => {
                seen += &peer.read_header()?;
                peer.send(b"HTTP/1.1 200 OK\r\n\r\n")?;
            }
            Some(_) => {
                seen += &peer.read_header()?;
                log.lock().push(seen);
                let header = format!(
                    "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}",
                    EMPTY_LIST.len()
                );
                return peer.send(format!("{header}\r\n\r\n{EMPTY_LIST}").as_bytes());
            }
        }
    }
}

impl Peer {
    fn new(stream: impl Stream + 'static) -> Self {
        Self(BufReader::new(Box::new(stream)))
    }

    fn send(&mut self, bytes: &[u8]) -> Result<()> {
        self.write_all(bytes)?;
        self.flush()
    }

    fn read_header(&mut self) -> Result<String> {
        let mut header = String::new();
        while self.0.read_line(&mut header)? > "\r\n".len() {}
        Ok(header.replace('\r', ""))
    }

    /// RFC 1928 with the login of RFC 1929, for a domain name.
    fn accept_socks(&mut self) -> Result<String> {
        self.read_field(1)?;
        self.send(&[5, 2])?;
        let (name, password) = (self.read_field(1)?, self.read_field(0)?);
        self.send(&[1, 0])?;
        let (host, mut port) = (self.read_field(4)?, [0; 2]);
        self.read_exact(&mut port)?;
        self.send(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])?;
        Ok(format!(
            "SOCKS {name} {password} {host}:{}\n",
            u16::from_be_bytes(port)
        ))
    }

    /// Skips some bytes, and reads a length and a text of that length.
    fn read_field(&mut self, skipped: usize) -> Result<String> {
        let mut start = vec![0; skipped + 1];
        self.read_exact(&mut start)?;
        let mut text = vec![0; start[skipped].into()];
        self.read_exact(&mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }
}

impl Read for Peer {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Peer {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        self.0.get_mut().write(bytes)
    }

    fn flush(&mut self) -> Result<()> {
        self.0.get_mut().flush()
    }
}

fn tls_config() -> Arc<ServerConfig> {
    let certificate = CertificateDer::from_pem_slice(include_bytes!("pki/server.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_slice(include_bytes!("pki/server.key")).unwrap();
    let builder = ServerConfig::builder().with_client_cert_verifier(Arc::new(KnownClient));
    Arc::new(builder.with_single_cert(vec![certificate], key).unwrap())
}

/// Admits anonymous clients and the holder of `v1.crt`, which rustls cannot parse.
#[derive(Debug)]
struct KnownClient;

type Verdict<T> = std::result::Result<T, rustls::Error>;

impl ClientCertVerifier for KnownClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Verdict<ClientCertVerified> {
        assert_eq!(
            *certificate,
            CertificateDer::from_pem_slice(include_bytes!("pki/v1.crt")).unwrap()
        );
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verdict<HandshakeSignatureValid> {
        Err(rustls::Error::General("expected TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Verdict<HandshakeSignatureValid> {
        let key = PrivateKeyDer::from_pem_slice(include_bytes!("pki/v1.key")).unwrap();
        let key = ring::sign::any_supported_type(&key)?;
        let algorithms = ring::default_provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key.public_key().unwrap(), signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}
