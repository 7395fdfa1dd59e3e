//! The sources of temporary credentials, against mocks on loopback.

use std::collections::BTreeMap;

use object_store::ObjectStoreExt as _;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use super::*;

const STS_RESPONSE: &str = "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
    <SessionToken>temporary</SessionToken><SecretAccessKey>secret</SecretAccessKey>\
    <Expiration>2099-01-01T00:00:00Z</Expiration><AccessKeyId>ASIAROLE</AccessKeyId>\
    </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";
const AGENT_RESPONSE: &str = r#"{"AccessKeyId":"ASIAROLE","SecretAccessKey":"secret","Token":"temporary","Expiration":"2099-01-01T00:00:00Z"}"#;

/// Returns its port, and the head of each request in lower case.
async fn serve(body: &'static str, tls: Option<TlsAcceptor>) -> (u16, mpsc::UnboundedReceiver<String>) {
    async fn respond(
        stream: impl AsyncRead + AsyncWrite + Unpin,
        body: &str,
        heads: &mpsc::UnboundedSender<String>,
    ) {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head).await.unwrap() > 2 {}
        heads.send(head.to_lowercase()).unwrap();
        let length = body.len();
        let response = format!(
            "HTTP/1.1 200 OK\r\nETag: \"1\"\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(response.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, (heads, seen)) = (listener.local_addr().unwrap().port(), mpsc::unbounded_channel());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            match &tls {
                Some(tls) => respond(tls.accept(stream).await.unwrap(), body, &heads).await,
                None => respond(stream, body, &heads).await,
            }
        }
    });
    (port, seen)
}

#[tokio::test]
async fn a_role_signs_with_the_credentials_that_its_token_gets_and_never_falls_back() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, content: &str| {
        std::fs::write(directory.path().join(name), content).unwrap();
        directory.path().join(name).display().to_string()
    };
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let tls = ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key);
    let (sts, sts_heads) = serve(STS_RESPONSE, Some(TlsAcceptor::from(Arc::new(tls.unwrap())))).await;
    let (agent, agent_heads) = serve(AGENT_RESPONSE, None).await;
    let token = file("token", "projected-token");
    let web_identity = [
        ("AWS_ROLE_ARN", "archiver".to_owned()),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.clone()),
        (STS_ENDPOINT, format!("https://127.0.0.1:{sts}")),
    ];
    let pod_identity = [
        (POD_AGENT, format!("http://127.0.0.1:{agent}/v1/credentials")),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token),
    ];
    for (source, variables, mut heads) in [
        ("web-identity", BTreeMap::from(web_identity), sts_heads),
        ("pod-identity", BTreeMap::from(pod_identity), agent_heads),
    ] {
        let (bucket, mut uploads) = serve("", None).await;
        let access = BucketAccess {
            endpoint: format!("http://127.0.0.1:{bucket}"),
            region: "local".to_owned(),
            credentials: source.to_owned(),
            ca: file("ca.pem", &identity.cert.pem()),
        };
        let objects = client_in("bucket", &access, &|name| variables.get(name).cloned()).unwrap();
        for _ in 0..2 {
            objects.put(&"head.json".into(), object_store::PutPayload::new()).await.unwrap();
            let upload = uploads.recv().await.unwrap();
            for part in ["credential=asiarole/", "x-amz-security-token: temporary", "x-amz-checksum-sha256: "]
            {
                assert!(upload.contains(part), "{source}: {upload}");
            }
        }
        assert!(heads.recv().await.unwrap().contains("projected-token"), "{source}");
        assert!(heads.try_recv().is_err(), "{source}: the credentials are reused");

        for lacking in variables.keys().filter(|name| **name != STS_ENDPOINT) {
            let partial = |name: &str| variables.get(name).filter(|_| name != *lacking).cloned();
            assert!(client_in("bucket", &access, &partial).unwrap_err().contains(lacking));
        }
    }
}
