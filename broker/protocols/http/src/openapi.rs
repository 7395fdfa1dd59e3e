//! The OpenAPI 3.1 document. `docs/openapi.json` is a copy that a test keeps current.

use std::sync::LazyLock;

use axum::response::{IntoResponse as _, Response};
use http::Method;
use ledgermq_edge::request::Code;
use serde_json::{Map, Value, json};

use crate::operation::{Description, JSON, Operation, OperationId, Payload, json_content, json_response};
use crate::problem::ProblemDetails;
use crate::routes::OPERATIONS;
use crate::schema::Described as _;
use crate::send::Batch;
use crate::{Problem, cloud_events, problem};

pub(crate) const PATH: &str = "/v1/openapi.json";

const HEADERS: [(&str, &str, &str); 5] = [
    (
        "Request-Timeout-Ms",
        "integer",
        "How long the node holds the request through an election, in addition to `wait_ms`: 500 to 120000. The \
         default is 10000.",
    ),
    (
        "Client-Id",
        "string",
        "The name under which administrators see this client. The default is its address.",
    ),
    (
        "Idempotency-Key",
        "string",
        "The message id; in a batch, the message ids are KEY-0, KEY-1 and so on. A retry with the same id and content \
         within 10 minutes is stored once.",
    ),
    ("traceparent", "string", "A W3C trace context, which consumers get as `trace_context`."),
    ("Last-Event-ID", "string", "Resumes after this event, on any node. It overrides `from`."),
];

pub(crate) async fn serve(path_prefix: String) -> Response {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(document);
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("{:#}\n", *DOCUMENT));
    let render = move || {
        if path_prefix.is_empty() {
            return json_response(TEXT.as_str());
        }
        // The document is an object, so its text begins with a brace.
        json_response(format!("{{\n  \"servers\": {},{}", json!([{ "url": path_prefix }]), &TEXT[1..]))
    };
    // The first request builds the document, which must not stall the node's other requests.
    let rendered = tokio::task::spawn_blocking(render).await;
    let mut response =
        rendered.map_err(|error| Problem::of(Code::InternalServerError, error.to_string())).into_response();
    response.extensions_mut().insert(OperationId("openapi"));
    response
}

fn document() -> Value {
    let mut paths = json!({});
    for operation in OPERATIONS.iter() {
        paths[&operation.path][operation.method.as_str().to_lowercase()] = describe(operation);
    }
    paths[PATH]["get"] = json!({
        "operationId": "openapi",
        "summary": "Returns this document.",
        "security": [],
        "responses": { "200": { "description": "Success.", "content": json_content(&json!({ "type": "object" })) } },
    });
    let mut problem = json!({
        "description": "An error. After a status below 500, the request had no effect, except where `results` says so. \
                        After any other status, the outcome is unknown.",
        "headers": { "Retry-After": { "description": "With 429 and 503: seconds.", "schema": { "type": "integer" } } },
        "content": { problem::MEDIA_TYPE: { "schema": ProblemDetails::schema() } },
    });
    let mut schemas = Map::new();
    extract_schemas(&mut paths, &mut schemas);
    extract_schemas(&mut problem, &mut schemas);
    let header = |(name, kind, text): (&str, &str, &str)| {
        (
            name.to_owned(),
            json!({ "name": name, "in": "header", "description": text, "schema": { "type": kind } }),
        )
    };
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "LedgerMQ",
            "version": "1",
            "description": "Every broker serves every operation. The fields of a JSON request body may also be given \
                            in the query, except those of a batch.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "security": [{ "basic": [] }, { "bearer": [] }, {}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "parameters": HEADERS.into_iter().map(header).collect::<Map<_, _>>(),
            "responses": { "Problem": problem },
            "securitySchemes": {
                "basic": { "type": "http", "scheme": "basic", "description": "The access key and the secret key." },
                "bearer": { "type": "http", "scheme": "bearer", "description": "A token from POST /v1/tokens." },
            },
        },
    })
}

fn describe(operation: &Operation) -> Value {
    let Description { text, parameters: schema, content } = operation.description();
    let fields = schema["properties"].as_object().cloned().unwrap_or_default();
    let in_path =
        operation.path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> = in_path
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }))
        .collect();
    let required = schema["required"].as_array().cloned().unwrap_or_default();
    let has_body = ![Method::GET, Method::DELETE].contains(&operation.method);
    let body = match operation.payload {
        Payload::Parameters if has_body && !fields.is_empty() => {
            Some(json!({ "required": schema.get("required").is_some(), "content": json_content(schema) }))
        }
        Payload::Parameters => None,
        Payload::Message => Some(json!({ "required": true, "content": {
            "application/octet-stream": { "schema": { "type": "string", "format": "binary" } },
            cloud_events::STRUCTURED: { "schema": cloud_events::schema() },
        }})),
        Payload::Batch => {
            let mut content = json!({ JSON: { "schema": Batch::schema() } });
            if operation.path.contains("{topic}") {
                content[cloud_events::BATCHED] =
                    json!({ "schema": { "type": "array", "items": cloud_events::schema() } });
            }
            Some(json!({ "required": true, "content": content }))
        }
    };
    if body.is_none() || operation.payload != Payload::Parameters {
        parameters.extend(fields.into_iter().map(|(name, schema)| {
            let mut parameter = query_parameter(&name, schema);
            if required.contains(&parameter["name"]) {
                parameter["required"] = true.into();
            }
            parameter
        }));
    }
    let headers = operation.headers.iter().chain(&["Request-Timeout-Ms", "Client-Id"]);
    parameters.extend(headers.map(|name| json!({ "$ref": format!("#/components/parameters/{name}") })));

    let (summary, details) = text.split_at(text.find(". ").map_or(text.len(), |end| end + 1));
    let mut described = json!({
        "operationId": operation.id,
        "tags": [operation.path.split('/').nth(2)],
        "summary": summary,
        "parameters": parameters,
        "responses": {
            "200": { "description": "Success.", "content": content },
            "default": { "$ref": "#/components/responses/Problem" },
        },
    });
    if !details.is_empty() {
        described["description"] = details.trim().into();
    }
    if let Some(body) = body {
        described["requestBody"] = body;
    }
    described
}

fn query_parameter(name: &str, mut schema: Value) -> Value {
    let mut parameter = json!({ "name": name, "in": "query" });
    if let Some(description) = schema.as_object_mut().and_then(|schema| schema.remove("description")) {
        parameter["description"] = description;
    }
    if schema.get("properties").is_some() {
        parameter["content"] = json_content(&schema);
        return parameter;
    }
    if schema["type"] == "object" {
        (parameter["style"], parameter["explode"]) = ("deepObject".into(), true.into());
    }
    parameter["schema"] = schema;
    parameter
}

/// Moves every schema that has a title to the components, and leaves a reference.
fn extract_schemas(value: &mut Value, schemas: &mut Map<String, Value>) {
    let object = match value {
        Value::Object(object) => object,
        Value::Array(items) => return items.iter_mut().for_each(|item| extract_schemas(item, schemas)),
        _ => return,
    };
    object.values_mut().for_each(|value| extract_schemas(value, schemas));
    let Some(title) = object.get("title").and_then(Value::as_str).map(str::to_owned) else { return };
    let mut schema = std::mem::take(object);
    object.insert("$ref".to_owned(), format!("#/components/schemas/{title}").into());
    object.extend(schema.remove_entry("description"));
    schema.remove("title");
    if let Some(comment) = schema.remove("$comment") {
        schema.insert("description".to_owned(), comment);
    }
    let schema = Value::Object(schema);
    let known = schemas.entry(&title).or_insert_with(|| schema.clone());
    assert!(*known == schema, "two different types are named {title}");
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const COMMITTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/openapi.json");

    #[test]
    fn the_committed_document_is_current() {
        let current = format!("{:#}\n", document());
        if std::env::var_os("LEDGERMQ_OPENAPI_WRITE").is_some() {
            std::fs::write(COMMITTED, &current).unwrap();
        }
        assert!(
            std::fs::read_to_string(COMMITTED).unwrap() == current,
            "docs/openapi.json is outdated; run `LEDGERMQ_OPENAPI_WRITE=1 cargo test -p ledgermq-http openapi`"
        );
    }

    #[test]
    fn the_document_is_valid_openapi() {
        let path = std::env::temp_dir().join(format!("ledgermq-openapi-{}.json", std::process::id()));
        std::fs::write(&path, document().to_string()).unwrap();
        let validated = Command::new("openapi-spec-validator").arg(&path).output();
        std::fs::remove_file(&path).unwrap();
        match validated {
            Ok(output) => assert!(output.status.success(), "{output:?}"),
            Err(error) => {
                let notice = format!("openapi-spec-validator (PyPI) cannot be run: {error}");
                assert!(std::env::var_os("CI").is_none(), "{notice}");
                eprintln!("skipped: {notice}");
            }
        }
    }
}
