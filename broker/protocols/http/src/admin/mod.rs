//! The admin service over HTTP.
//!
//! Requests and responses are the messages of `ledgermq.admin.v1` in the JSON mapping of protobuf, with the field names
//! of the `.proto` files. The service authorizes and audits each call, as it does for every protocol.

mod routes;
mod schema;

use axum::response::Response;
use futures_util::TryStreamExt as _;
use ledgermq_admin::calls::{CALLS, Call as AdminCall};
use ledgermq_edge::request::Code;
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::Value;

use self::routes::{ROUTES, Route};
use crate::Problem;
use crate::operation::{Call, Description, Operation, json_content, json_response};
use crate::parameters::{Fields, invalid_field};

/// Fields that only nodes set.
const NODE_FIELDS: [&str; 3] = ["only_by_this_node", "only_plan", "sealed_password"];

pub(crate) fn operations() -> impl Iterator<Item = Operation> {
    ROUTES.iter().map(|route| {
        let call =
            CALLS.iter().find(|call| call.name == route.call).expect("a route names a call of the service");
        let segment = |segment: &str| {
            segment.split_once('=').map_or(segment.to_owned(), |(name, _)| format!("{name}}}"))
        };
        let path: Vec<String> = route.path.split('/').map(segment).collect();
        Operation::new(
            route.method.clone(),
            path.join("/"),
            route.variant.map_or(route.call, |variant| variant.id),
            || describe(route),
            Box::new(move |request, fields| Box::pin(execute(route, call, request, fields))),
        )
    })
}

/// The parameters of the path, each with the field that it sets.
fn path_fields(route: &Route) -> impl Iterator<Item = (&'static str, &'static str)> {
    let parameters = route.path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    parameters.map(|parameter| parameter.split_once('=').unwrap_or((parameter, parameter)))
}

/// The message that the client's parameters fill.
fn parameters_of(route: &Route) -> MessageDescriptor {
    let request = schema::method(route.call).input();
    let Some(field) = route.nested_field() else { return request };
    let nested = request.get_field_by_name(field).and_then(|field| field.kind().as_message().cloned());
    nested.expect("a route names a message field of its request")
}

fn describe(route: &Route) -> Description {
    let method = schema::method(route.call);
    let mut parameters = schema::of_message(&parameters_of(route));
    if let Some(fields) = parameters["properties"].as_object_mut() {
        fields.retain(|name, _| {
            !NODE_FIELDS.contains(&name.as_str()) && path_fields(route).all(|(_, field)| field != name)
        });
    }
    // Without those fields it is no longer the named message.
    if let Some(schema) = parameters.as_object_mut() {
        schema.retain(|key, _| key != "title" && key != "$comment");
        schema.insert("additionalProperties".to_owned(), false.into());
    }
    let text =
        route.variant.map_or_else(|| schema::summary(&method, route.call), |variant| variant.text.to_owned());
    Description { text, parameters, content: json_content(&schema::of_message(&method.output())) }
}

async fn execute(
    route: &Route,
    admin_call: &AdminCall,
    call: Call,
    fields: Fields,
) -> Result<Response, Problem> {
    // Protobuf cannot tell it from one that is not given.
    if fields.get("password").is_some_and(|password| password == "") {
        let why =
            "password is empty; it must have 6 to 256 characters, and an update without the field keeps it";
        return Err(Problem::of(Code::BadRequest, why));
    }
    let mut fields = match route.nested_field() {
        Some(field) => Fields::from_iter([(field.to_owned(), Value::Object(fields))]),
        None => fields,
    };
    fields
        .extend(path_fields(route).map(|(parameter, field)| (field.to_owned(), call.path(parameter).into())));
    let method = schema::method(route.call);
    let request = from_fields(method.input(), fields)?;
    let request = (admin_call.decode)(request.into()).map_err(internal)?;
    let mut responses = request.execute(call.web.admin(), &call.context).await?;
    let response = responses.try_next().await?.ok_or_else(|| internal("the response is missing"))?;

    let response = DynamicMessage::decode(method.output(), &response[..]).map_err(internal)?;
    let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(false);
    let mut json = Vec::new();
    response
        .serialize_with_options(&mut serde_json::Serializer::new(&mut json), &options)
        .map_err(internal)?;
    json.push(b'\n');
    Ok(json_response(json))
}

fn from_fields(message: MessageDescriptor, fields: Fields) -> Result<Vec<u8>, Problem> {
    let mut track = serde_path_to_error::Track::new();
    let json = serde_path_to_error::Deserializer::new(Value::Object(fields), &mut track);
    let request = DynamicMessage::deserialize(message, json);
    Ok(request
        .map_err(|error| invalid_field(&serde_path_to_error::Error::new(track.path(), error)))?
        .encode_to_vec())
}

fn internal(error: impl std::fmt::Display) -> Problem {
    Problem::of(Code::InternalServerError, format!("failed to convert an admin message: {error}"))
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    /// The calls that have no route, each with the reason.
    const EXCLUDED: [(&str, &str); 7] = [
        ("exchange_rosters", "between nodes"),
        ("node_status", "between nodes; cluster_status collects it"),
        ("ask_client", "carries frames of the remoting protocol"),
        ("read_backup", "a binary stream for `ledgermq admin backup`"),
        ("create_cut", "a step of `ledgermq admin backup`"),
        ("list_topics", "list_topic_page replaces it"),
        ("list_producers", "list_producer_page replaces it"),
    ];

    #[test]
    fn every_admin_call_is_mapped_or_excluded() {
        let known = ROUTES.iter().map(|route| route.call).chain(EXCLUDED.map(|(call, _)| call));
        let known: Vec<String> = known.map(|call| schema::method(call).name().to_owned()).collect();
        let missing: Vec<String> = schema::methods()
            .map(|method| method.name().to_owned())
            .filter(|name| !known.contains(name))
            .collect();
        assert!(missing.is_empty(), "add a route to admin/routes.rs for {missing:?}");
        assert_eq!(CALLS.len(), schema::methods().count(), "add the call to `admin_calls!`");
    }

    #[test]
    fn routes_set_existing_fields_and_no_get_changes_anything() {
        for route in ROUTES {
            let request = schema::method(route.call).input();
            assert!(
                path_fields(route).all(|(_, field)| request.get_field_by_name(field).is_some()),
                "{}",
                route.path
            );
            let call = CALLS.iter().find(|call| call.name == route.call).unwrap();
            let is_read_only = [
                "list_",
                "show_",
                "query_",
                "explain_",
                "trace_",
                "check_",
                "test_",
                "why",
                "cluster_status",
            ]
            .iter()
            .any(|verb| route.call.starts_with(verb));
            let is_read_only = is_read_only && !call.is_audited;
            assert!(
                route.method != Method::GET || is_read_only,
                "GET {} is not protected against CSRF",
                route.path
            );
        }
    }
}
