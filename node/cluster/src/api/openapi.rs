//! Describes the HTTP API as `OpenAPI` 3.1, from the routes and their types.

use hyper::Method;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::{OPENAPI_PATH, Route};

/// The routes that take no token.
const OPEN_ROUTES: &[(&str, &str)] = &[
    ("/healthz", "Succeeds while the node runs."),
    (
        "/readyz",
        "Succeeds if the node has found its cluster and is not stopping.",
    ),
    ("/metrics", "The node's metrics, as OpenMetrics text."),
    ("/api/v1/status", "The node's status."),
    ("/api/v1/peers", "The node's peers."),
    ("/api/v1/tasks", "The node's public tasks."),
    (OPENAPI_PATH, "This description."),
];

pub(super) fn describe(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12()
        .with(|it| it.definitions_path = "/components/schemas".into());
    let (mut generator, mut paths) = (settings.into_generator(), json!({}));
    for (path, summary) in OPEN_ROUTES {
        paths[*path]["get"] = json!({"summary": summary, "security": [], "responses": {"200": {"description": "Success."}}});
    }
    let (path, content) = crate::parent::describe();
    paths[path]["get"] = content;
    for route in routes {
        let [request, reply] = (route.schemas)(&mut generator).map(Value::from);
        paths[route.path][route.method.as_str().to_ascii_lowercase()] =
            operation(route, request, &reply);
    }
    json!({
        "openapi": "3.1.0",
        "info": {"title": "dfnode", "version": env!("CARGO_PKG_VERSION")},
        "paths": paths,
        "security": [{"token": []}],
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "schemas": generator.take_definitions(true),
        },
    })
}

fn operation(route: &Route, mut request: Value, reply: &Value) -> Value {
    let content = |schema: &Value| json!({"application/json": {"schema": schema}});
    let error = json!({"type": "object", "properties": {"error": {"type": "string"}}});
    let has_body = route.method == Method::POST || route.method == Method::PUT;
    let mut required = request["required"].as_array().cloned().unwrap_or_default();
    let (mut parameters, mut in_body) = (Vec::new(), Map::new());
    for (name, schema) in request["properties"]
        .as_object()
        .cloned()
        .unwrap_or_default()
    {
        let is_in_path = route.path.contains(&format!("{{{name}}}"));
        if has_body && !is_in_path {
            in_body.insert(name, schema);
            continue;
        }
        let is_required = required.extract_if(.., |it| *it == name).count() > 0;
        parameters.push(json!({"name": name, "in": if is_in_path { "path" } else { "query" }, "required": is_required, "schema": schema}));
    }
    let mut operation = json!({
        "operationId": route.name,
        "summary": request["description"],
        "description": format!("Needs the role {}.", route.role),
        "parameters": parameters,
        "responses": {
            "200": {"description": "Success.", "content": content(reply)},
            "default": {"description": "Nothing was changed.", "content": content(&error)},
        },
    });
    if route.is_open() {
        operation["description"] = json!(format!("Private names need the role {}.", route.role));
        operation["security"] = json!([{}, {"token": []}]);
    }
    if !in_body.is_empty() {
        (request["properties"], request["required"]) = (in_body.into(), required.into());
        operation["requestBody"] = json!({"required": true, "content": content(&request)});
    }
    operation
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_the_description() {
        let page = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/reference/openapi.json"
        );
        let text = format!("{:#}\n", describe(&crate::api::all_routes()));
        if std::env::var_os("DFNODE_WRITE_PAGE").is_some() {
            std::fs::write(page, &text).unwrap();
        }
        assert!(
            std::fs::read_to_string(page).unwrap() == text,
            "run this test with DFNODE_WRITE_PAGE=1"
        );
        assert!(!text.contains("prepared") && !text.contains("\"summary\": null"));
    }
}
