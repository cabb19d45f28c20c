//! Tests of OpenAPI compatibility verdicts. Each change is tested in both directions.

use serde_json::{Value, json};

use super::document::items;
use super::facts;

/// Pairs of schemas in which the second schema permits more than the first.
const WIDENED: &str = "
- [{type: integer}, {type: number}]
- [{type: string}, {}]
- [{type: string}, {type: string, nullable: true}]
- [{type: string}, {anyOf: [{type: string}, {type: 'null'}]}]
- [{enum: [slow]}, {enum: [slow, fast]}]
- [{const: slow}, {type: string, maxLength: 4}]
- [{type: integer, format: int32}, {type: integer, format: int64}]
- [{maximum: 9007199254740992}, {maximum: 9007199254740993}]
- [{exclusiveMinimum: 0}, {minimum: 0}]
- [{multipleOf: 100}, {multipleOf: 10}]
- [{minItems: 2}, {minItems: 1}]
- [{uniqueItems: true}, {uniqueItems: false}]
- [{pattern: '^a'}, {}]
- [{items: {type: integer}}, {items: {type: number}}]
- [{additionalProperties: false}, {additionalProperties: {type: string}}]
- [{allOf: [{properties: {a: {}}}, {required: [a]}]}, {properties: {a: {}}}]
- [{oneOf: [{type: string}]}, {oneOf: [{type: boolean}, {type: string}]}]
- [{not: {const: 1}}, {}]
- [{futureKeyword: 1}, {}]
- - {discriminator: {}, oneOf: [{$ref: '#/x-schema/$defs/a'}], $defs: {a: {type: object}}}
  - {discriminator: {}, oneOf: [{$ref: '#/x-schema/$defs/a'}, {$ref: '#/x-schema/$defs/b'}], $defs: {a: {type: object}, b: {type: object}}}
- - {anyOf: [{type: object}, {$ref: '#/x-schema/$defs/a'}], $defs: {a: {properties: {b: {enum: [1]}}}}}
  - {anyOf: [{type: object}, {$ref: '#/x-schema/$defs/a'}], $defs: {a: {properties: {b: {enum: [1, 2]}}}}}
- - {properties: {next: {$ref: '#/x-schema'}, a: {type: integer}}}
  - {properties: {next: {$ref: '#/x-schema'}, a: {type: number}}}
";

const EQUIVALENT: &str = "
- [{type: string}, {allOf: [{type: string}, {description: text}]}]
- [{type: string, nullable: true}, {type: [string, 'null']}]
- [{enum: [a, b]}, {oneOf: [{const: b}, {const: a}]}]
- [{minimum: 0, exclusiveMinimum: true}, {exclusiveMinimum: 0}]
- [{type: string}, {$ref: '#/x-schema/$defs/a', $defs: {a: {type: string}}}]
- [{properties: {a: {}, b: {}}}, {allOf: [{properties: {b: {}}}, {properties: {a: {}}}]}]
- [{not: {const: 1}}, {not: {const: 1}, title: text}]
";

/// Test cases, each with an old schema, a new schema, and the directions (request or response) that the change breaks.
const SCHEMAS: &str = "
- [{type: integer}, {type: string}, request response]
- [{type: object}, {type: array}, request response]
- [{type: object}, {type: object, properties: {a: {type: string}}}, '']
- [{properties: {a: {}}}, {properties: {}}, request response]
- [{properties: {}}, {properties: {a: {readOnly: true}}, required: [a]}, '']
- [{properties: {a: {writeOnly: true}}}, {properties: {}}, request]
- [{properties: {}, additionalProperties: false}, {properties: {a: {}}, additionalProperties: false}, response]
- [{default: 1}, {default: 2}, request]
- [{type: string, enum: [1, 2]}, {type: string, enum: [1]}, request]
- [{type: integer}, {oneOf: [{type: integer}, {type: integer, title: again}]}, request]
- [{discriminator: {propertyName: a}}, {discriminator: {propertyName: b}}, request response]
- - {not: {$ref: '#/x-schema/$defs/a'}, $defs: {a: {const: 1}}}
  - {not: {$ref: '#/x-schema/$defs/a'}, $defs: {a: {const: 2}}}
  - request response
";

/// Test cases, each with an old operation, a new operation, the directions that the change breaks, and the directions
/// that the reverse change breaks.
const OPERATIONS: &str = "
- [{requestBody: {}}, {requestBody: {required: true}}, request, '']
- [{}, {parameters: [{in: query, name: a}]}, '', request]
- [{parameters: [{in: header, name: A}]}, {parameters: [{in: header, name: a, required: true}]}, request, '']
- [{parameters: [{in: query, name: a}]}, {parameters: [{in: query, name: a, explode: false}]}, request, request]
- [{requestBody: {content: {text/csv: {}}}}, {requestBody: {content: {'text/*': {}}}}, '', request]
- [{responses: {200: {content: {application/json: {}}}}}, {responses: {200: {content: {application/xml: {}}}}}, response, response]
- [{responses: {200: {}}}, {responses: {201: {}}}, response, response]
- [{responses: {200: {}}}, {responses: {200: {}, 404: {}}}, '', '']
- [{responses: {200: {headers: {ETag: {required: true}}}}}, {responses: {200: {headers: {etag: {}}}}}, response, '']
- [{}, {security: [{key: []}]}, request, '']
- [{security: [{key: [read]}]}, {security: [{key: [read, write]}]}, request, '']
- [{security: [{key: []}]}, {security: [{key: []}, {token: []}]}, '', request]
- [{servers: [{url: 'https://a/v1'}]}, {servers: [{url: 'https://b/v1/'}]}, '', '']
- [{servers: [{url: /v1}]}, {servers: [{url: /v2}]}, request, request]
- [{callbacks: {paid: {url: {post: {requestBody: {required: true}}}}}}, {callbacks: {paid: {url: {post: {}}}}}, response, '']
";

fn rows(table: &str) -> Vec<Value> {
    dujiang_yaml::parse_foreign(table).unwrap()
}

fn with_operation(operation: &Value) -> Value {
    let bearer = json!({"type": "http", "scheme": "bearer"});
    let components = json!({"securitySchemes": {"key": bearer, "token": bearer}});
    json!({"openapi": "3.1.0", "components": components, "paths": {"/a": {"post": operation}}})
}

/// An operation that receives and returns the schema.
fn with_schema(schema: &Value) -> Value {
    let body = json!({"content": {"application/json": {"schema": {"$ref": "#/x-schema"}}}});
    let mut document = with_operation(&json!({"requestBody": body, "responses": {"200": body}}));
    document["x-schema"] = schema.clone();
    document
}

fn broken(document: fn(&Value) -> Value, old: &Value, new: &Value) -> String {
    let facts = facts(&document(new), Some(&document(old))).unwrap();
    let mut directions: Vec<_> = items(&facts["breaking_changes"])
        .filter_map(|change| change["direction"].as_str())
        .collect();
    directions.dedup();
    directions.join(" ")
}

#[test]
fn widening_breaks_responses_and_narrowing_breaks_requests() {
    for row in rows(WIDENED) {
        assert_eq!(broken(with_schema, &row[0], &row[1]), "response", "{row}");
        assert_eq!(broken(with_schema, &row[1], &row[0]), "request", "{row}");
    }
}

#[test]
fn refactoring_breaks_nothing() {
    for row in rows(EQUIVALENT) {
        assert_eq!(broken(with_schema, &row[0], &row[1]), "", "{row}");
        assert_eq!(broken(with_schema, &row[1], &row[0]), "", "{row}");
    }
}

#[test]
fn classifies_other_schema_changes() {
    for row in rows(SCHEMAS) {
        assert_eq!(row[2], broken(with_schema, &row[0], &row[1]), "{row}");
    }
}

#[test]
fn classifies_operation_changes() {
    for row in rows(OPERATIONS) {
        assert_eq!(row[2], broken(with_operation, &row[0], &row[1]), "{row}");
        assert_eq!(row[3], broken(with_operation, &row[1], &row[0]), "{row}");
    }
}

#[test]
fn never_passes_what_it_cannot_read() {
    let valid = with_schema(&json!({}));
    let choice = json!({"anyOf": [{"minimum": 1}, {"maximum": 1}]});
    for invalid in [
        with_schema(&json!({"$ref": "missing.yaml"})),
        with_schema(&json!({"allOf": vec![choice; 40]})),
        with_schema(&json!("string")),
        with_operation(&json!({"parameters": {"in": "query"}})),
    ] {
        assert!(facts(&invalid, Some(&valid)).is_err(), "{invalid}");
    }

    assert_eq!(
        broken(Value::clone, &Value::Null, &valid),
        "request response"
    );
}

const SWAGGER: &str = "
swagger: 2.0
basePath: /v1
consumes: [application/json]
securityDefinitions: {login: {type: basic}, app: {type: oauth2, flow: application, tokenUrl: /token}}
security: [{login: []}, {app: []}]
parameters: {key: {in: header, name: Idempotency-Key, required: true, type: string}}
responses: {problem: {schema: {type: object}}}
definitions: {Bill: {type: object, required: [amount], properties: {amount: {type: number}}}}
paths:
  /bills:
    parameters: [{$ref: '#/parameters/key'}]
    post:
      produces: [application/problem+json]
      parameters:
        - {in: body, name: bill, required: true, schema: {$ref: '#/definitions/Bill'}}
        - {in: query, name: tags, type: array, items: {type: string}}
      responses: {'201': {headers: {Location: {type: string}}}, '400': {$ref: '#/responses/problem'}}
    put:
      consumes: [application/x-www-form-urlencoded]
      parameters: [{in: formData, name: fee, type: number, required: true}]
      responses: {'200': {schema: {$ref: '#/definitions/Bill'}}}
";

const SWAGGER_IN_OPENAPI: &str = "
openapi: 3.0.3
servers: [{url: /v1}]
security: [{login: []}, {app: []}]
components:
  securitySchemes: {login: {type: http, scheme: basic}, app: {type: oauth2, flows: {clientCredentials: {tokenUrl: /token}}}}
  schemas: {Bill: {type: object, required: [amount], properties: {amount: {type: number}}}}
paths:
  /bills:
    parameters: [{in: header, name: Idempotency-Key, required: true, schema: {type: string}}]
    post:
      parameters: [{in: query, name: tags, explode: false, schema: {type: array, items: {type: string}}}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: '#/components/schemas/Bill'}}}}
      responses:
        '201': {headers: {Location: {schema: {type: string}}}}
        '400': {content: {application/problem+json: {schema: {type: object}}}}
    put:
      requestBody:
        required: true
        content: {application/x-www-form-urlencoded: {schema: {type: object, required: [fee], properties: {fee: {type: number}}}}}
      responses: {'200': {content: {application/json: {schema: {$ref: '#/components/schemas/Bill'}}}}}
";

#[test]
fn swagger_has_the_facts_of_its_openapi_form() {
    let parse = |text: &str| dujiang_yaml::parse_foreign::<Value>(text).unwrap();
    let swagger = parse(SWAGGER);
    let openapi = parse(SWAGGER_IN_OPENAPI);

    let expected = facts(&openapi, Some(&openapi)).unwrap();
    assert_eq!(facts(&swagger, Some(&openapi)).unwrap(), expected);
    assert_eq!(facts(&openapi, Some(&swagger)).unwrap(), expected);

    let narrowed = parse(&SWAGGER.replace("name: tags,", "name: tags, required: true,"));
    let changes = &facts(&narrowed, Some(&swagger)).unwrap()["breaking_changes"];
    assert_eq!(items(changes).count(), 1, "{changes}");

    let dangling = parse(&SWAGGER.replace("#/parameters/key", "#/parameters/other"));
    assert!(facts(&dangling, None).is_err());
}
