//! Translates the `OpenAPI` description into the console's types.

use serde_json::Value;

const HEADER: &str = "\
// The replies of the HTTP API. `DFNODE_WRITE_PAGE=1 cargo test --workspace --lib openapi` writes this file.
// biome-ignore-all format: generated

declare namespace Api {";

/// Declares each schema, and the reply to each GET below `/api/v1`.
pub(super) fn declare(api: &Value) -> String {
    let mut lines = vec![HEADER.to_owned(), "  interface Replies {".to_owned()];
    for (path, methods) in api["paths"].as_object().unwrap() {
        let reply = methods.pointer("/get/responses/200/content/application~1json/schema");
        if let Some((path, reply)) = path.strip_prefix("/api/v1/").zip(reply.map(type_of)) {
            lines.push(match path.split(['{', '}']).collect::<Vec<_>>()[..] {
                [before, field, after] => {
                    format!("    [{field}: `{before}${{string}}{after}`]: {reply};")
                }
                _ => format!("    {path:?}: {reply};"),
            });
        }
    }
    lines.push("  }".to_owned());
    for (name, schema) in api["components"]["schemas"].as_object().unwrap() {
        lines.push(format!("  type {name} = {};", type_of(schema)));
    }
    lines.join("\n") + "\n}\n"
}

fn type_of(schema: &Value) -> String {
    let choices = schema.get("oneOf").or_else(|| schema.get("anyOf"));
    let choices: Vec<_> = if let Some(path) = schema["$ref"].as_str() {
        return path.rsplit('/').next().unwrap().to_owned();
    } else if let Some(constant) = schema.get("const") {
        return constant.to_string();
    } else if let Some(Value::Array(choices)) = choices {
        choices.iter().map(type_of).collect()
    } else if let Some(kinds) = schema["type"].as_array() {
        kinds.iter().map(|kind| of_kind(kind, schema)).collect()
    } else {
        return of_kind(&schema["type"], schema);
    };
    choices.join(" | ")
}

fn of_kind(kind: &Value, schema: &Value) -> String {
    match (
        kind.as_str().unwrap_or("unknown"),
        schema["properties"].as_object(),
    ) {
        ("integer", _) => "number".to_owned(),
        ("array", _) => format!("Array<{}>", type_of(&schema["items"])),
        ("object", None) => format!(
            "Record<string, {}>",
            type_of(&schema["additionalProperties"])
        ),
        ("object", Some(fields)) => {
            let fields = fields.iter().map(|(name, field)| {
                let mut required = schema["required"].as_array().into_iter().flatten();
                let mark = if required.any(|it| it == name) {
                    ""
                } else {
                    "?"
                };
                format!("{name}{mark}: {}", type_of(field))
            });
            format!("{{ {} }}", fields.collect::<Vec<_>>().join("; "))
        }
        (plain, _) => plain.to_owned(),
    }
}
