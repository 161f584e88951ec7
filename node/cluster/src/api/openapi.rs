//! Describes the HTTP API as `OpenAPI` 3.1, from the routes and their types.

use dfnode_node::ops::Right;
use dfnode_node::ops::row::Row;
use schemars::Schema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::command_author::{PREHEATER_OPERATIONS, role_for};

pub(crate) const PATH: &str = "/api/v1/openapi.json";

pub(crate) fn describe(rows: &[Row], mut settings: SchemaSettings) -> Value {
    settings.definitions_path = "/components/schemas".into();
    let (mut generator, mut paths) = (settings.into_generator(), json!({}));
    for (row, (method, path)) in rows.iter().filter_map(|row| Some((row, row.route?))) {
        let operation = match row.describe {
            Some(describe) => describe(row, &mut generator),
            None if row.summary.is_empty() => continue,
            None => {
                json!({"summary": row.summary, "security": [], "responses": {"200": {"description": "Success."}}})
            }
        };
        paths[path][method.to_ascii_lowercase()] = operation;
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

pub(crate) fn operation(row: &Row, request: Schema, reply: Schema) -> Value {
    let ((method, path), role) = (row.route.unwrap_or_default(), role_for(row.right));
    let mut request = Value::from(request);
    let content = |schema: &Value| json!({"application/json": {"schema": schema}});
    let error = json!({"type": "object", "properties": {"error": {"type": "string"}}});
    let has_body = matches!(method, "POST" | "PUT");
    let mut required = request["required"].as_array().cloned().unwrap_or_default();
    let (mut parameters, mut in_body) = (Vec::new(), Map::new());
    for (name, schema) in request["properties"]
        .as_object()
        .cloned()
        .unwrap_or_default()
    {
        let is_in_path = path.contains(&format!("{{{name}}}"));
        if has_body && !is_in_path {
            in_body.insert(name, schema);
            continue;
        }
        let is_required = required.extract_if(.., |it| *it == name).count() > 0;
        parameters.push(json!({"name": name, "in": if is_in_path { "path" } else { "query" }, "required": is_required, "schema": schema}));
    }
    let mut operation = json!({
        "operationId": row.name,
        "summary": request["description"],
        "description": format!("Needs the role {role}."),
        "parameters": parameters,
        "responses": {
            "200": {"description": "Success.", "content": content(&reply.into())},
            "default": {"description": "Nothing was changed.", "content": content(&error)},
        },
    });
    if PREHEATER_OPERATIONS.contains(&row.name) {
        operation["description"] = json!(format!(
            "Needs the role {role}, or preheater for the key's own preheats."
        ));
    }
    if row.right == Right::View {
        operation["description"] = json!(format!("Private names need the role {role}."));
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
    use crate::api::typescript;
    use crate::commands::all_rows;

    fn assert_is_current(file: &str, text: &str) {
        let file = format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("DFNODE_WRITE_PAGE").is_some() {
            std::fs::write(&file, text).unwrap();
        }
        let is_current = std::fs::read_to_string(file).unwrap() == text;
        assert!(is_current, "run this test with DFNODE_WRITE_PAGE=1");
    }

    #[test]
    fn the_page_is_the_description() {
        let api = describe(&all_rows(), SchemaSettings::draft2020_12());
        let text = format!("{api:#}\n");
        assert_is_current("docs/reference/openapi.json", &text);
        assert!(!text.contains("prepared") && !text.contains("\"summary\": null"));
    }

    #[test]
    fn the_consoles_types_are_the_replies() {
        let api = describe(&all_rows(), SchemaSettings::draft2020_12().for_serialize());
        assert_is_current(
            "node/src/web/console/replies.d.ts",
            &typescript::declare(&api),
        );
    }
}
