//! Schemas by id, from a registry with Confluent's API. Only an operator's call asks, so nothing is cached.

use std::time::Duration;

use ledgermq_common::names::excerpt;
use ledgermq_peers::files;
use reqwest::{Certificate, Client, RequestBuilder, Url, redirect};
use serde::Deserialize;

use crate::schema::{Format, SCHEMA_BYTES_MAX, Schema, read_text, with_causes};
use crate::{SchemasSection, UnusableFile};

/// For a schema with all its references. The console waits 4 s.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A schema is a string within the response, so its quotes are escaped.
const RESPONSE_BYTES_MAX: usize = 2 * SCHEMA_BYTES_MAX;

pub(crate) struct Registry {
    url: Url,
    /// Hides the client's type, which the compiler would examine for every future that holds a registry.
    get: Box<dyn Fn(Url) -> RequestBuilder + Send + Sync>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Registered {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i64,
}

impl Registry {
    pub fn load(section: &SchemasSection) -> Result<Option<Self>, UnusableFile> {
        let Some(url) = section.url() else { return Ok(None) };
        let _ = rustls::crypto::ring::default_provider().install_default();
        let (ca, credentials_file) = (&section.registry_ca, &section.registry_credentials_file);
        let client = client(&url, ca).map_err(|reason| ("schemas.registry_ca", ca.clone(), reason))?;
        let credentials = (!credentials_file.is_empty()).then(|| credentials(credentials_file)).transpose();
        let credentials = credentials
            .map_err(|reason| ("schemas.registry_credentials_file", credentials_file.clone(), reason))?;
        let get = move |url| match &credentials {
            Some((user, password)) => client.get(url).basic_auth(user, Some(password)),
            None => client.get(url),
        };
        Ok(Some(Self { url, get: Box::new(get) }))
    }

    pub async fn fetch(&self, id: u32) -> Result<Schema, String> {
        let late =
            || format!("the schema registry did not respond within {TIMEOUT:?}; check schemas.registry");
        tokio::time::timeout(TIMEOUT, self.fetch_with_references(id)).await.map_err(|_| late())?
    }

    async fn fetch_with_references(&self, id: u32) -> Result<Schema, String> {
        let root = self.ask(&["schemas", "ids", &id.to_string()]).await?;
        let format = match root.schema_type.as_deref() {
            None | Some("AVRO") => Format::Avro,
            Some("PROTOBUF") => Format::Protobuf,
            // The body is JSON, and is not validated.
            Some("JSON") => return Schema::new(Format::Json, String::new()),
            Some(other) => return Err(format!("the schema is of the unknown type \"{}\"", excerpt(other))),
        };
        let (mut schema, mut wanted) =
            (Schema::new(format, root.schema)?, root.references.unwrap_or_default());
        while let Some(Reference { name, subject, version }) = wanted.pop() {
            if !schema.references.contains_key(&name) {
                let part = self.ask(&["subjects", &subject, "versions", &version.to_string()]).await?;
                schema.add_reference(name, part.schema)?;
                wanted.extend(part.references.unwrap_or_default());
            }
        }
        Ok(schema)
    }

    async fn ask(&self, path: &[&str]) -> Result<Registered, String> {
        let mut url = self.url.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        let unreachable = |error: reqwest::Error| {
            format!("the schema registry is unreachable; check schemas.registry: {}", with_causes(&error))
        };
        let (mut response, mut body) = ((self.get)(url).send().await.map_err(unreachable)?, Vec::new());
        let path = path.join("/");
        if !response.status().is_success() {
            return Err(format!("the schema registry responded to /{path} with {}", response.status()));
        }
        while let Some(piece) = response.chunk().await.map_err(unreachable)? {
            if body.len() + piece.len() > RESPONSE_BYTES_MAX {
                return Err(format!(
                    "the schema registry's response to /{path} exceeds {RESPONSE_BYTES_MAX} bytes"
                ));
            }
            body.extend_from_slice(&piece);
        }
        serde_json::from_slice(&body)
            .map_err(|error| format!("the schema registry's response to /{path} is not a schema: {error}"))
    }
}

fn client(url: &Url, ca: &str) -> Result<Client, String> {
    let mut client = Client::builder().redirect(redirect::Policy::none()).no_proxy();
    if !ca.is_empty() {
        let authorities = files::read_certificates(ca.as_ref()).map_err(|error| with_causes(&error))?;
        let authorities: Result<Vec<_>, _> =
            authorities.iter().map(|der| Certificate::from_der(der)).collect();
        client = client.tls_certs_only(authorities.map_err(|error| with_causes(&error))?);
    } else if url.scheme() == "http" {
        // The system may have no authorities, which would be an error.
        client = client.tls_certs_only([]);
    }
    client.build().map_err(|error| with_causes(&error))
}

fn credentials(file: &str) -> Result<(String, String), String> {
    let text = read_text(file.as_ref())?;
    let (user, password) = text.trim().split_once(':').ok_or("must contain USER:PASSWORD")?;
    Ok((user.to_owned(), password.to_owned()))
}
