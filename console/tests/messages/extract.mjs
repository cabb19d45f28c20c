/** Lists what the server can say: message templates, field descriptions, and the names of codes, fields and values. */
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { literals, typeSchemas, workflowSchemas } from './rust.mjs';

const ROOT = fileURLToPath(new URL('../../..', import.meta.url));

/** These report to a terminal or to an application's clients, not through the control API. */
const NOT_IN_CONSOLE =
  /^crates\/(traffic(?!\/sidecar\/src\/ingress\/health)|tools\/(cli|commands|compose|install|diskimage)|migration\/mainframe|core\/routing|common\/(client(?!\/src\/tasks)|launcher|outbox|service\/src\/s3))\/|(types\/src\/(failure|duration)|local\/src\/(data_dir|os_user))\.rs|\/tests\/|(tests?|testing|fixtures?|conformance|src\/metrics|apiserver\/src\/openapi)\.rs/;

const PROSE = /(^|[ (])[A-Za-z][a-z]+[,:;]? | [a-z]{2,}\)?$/;
const CODE = /^\(?(SELECT|WITH|ALTER|CREATE|DROP|INSERT|UPDATE|DELETE|GRANT|REVOKE|SET|BEGIN|COPY|DO|AND|#)\s|\b(FROM|WHERE|CASE|AND|AS)\b|^\w+\(|^(select|insert|pragma) .*[_(?]|^\w+ = |\b(sum|max) by\b|\) unless on \(/;
/** A placeholder in the summary of an alert that Rust code generates. */
const ALERT_LABEL = /\{\{ \$labels\.\w+ \}\}/g;

const read = (path) => readFileSync(join(ROOT, path), 'utf8');
const captures = (text, pattern) => [...text.matchAll(pattern)].map(([, first]) => first);

function files(directory, pattern) {
  const paths = readdirSync(join(ROOT, directory), { recursive: true }).map((path) => `${directory}/${path}`);
  return paths.filter((path) => pattern.test(path) && !NOT_IN_CONSOLE.test(path)).sort();
}

/** Numbers the placeholders, so that renaming a variable keeps the translation. Adjacent ones count as one. */
function template(text, placeholders) {
  let count = 0;
  const numbered = text.replace(placeholders, (match) => (match === '{{' || match === '}}' ? match[0] : `{${count++}}`));
  // The translator handles the separators between messages.
  return numbered.replace(/^[;:,.]?\s+|[;:,]?\s+$|(; \{\d+\})+$/g, '');
}

const rust = files('crates', /\/src\/.*\.rs$/).map((path) => ({ crate: path.split('/').slice(1, 3).join('-'), source: read(path) }));
const inRust = (pattern) => rust.flatMap(({ source }) => captures(source, pattern));

// The OpenAPI document lacks the parameters of workflows.
const workflows = new Map(rust.flatMap(({ source }) => workflowSchemas(source)));
const schemas = {
  ...Object.fromEntries(rust.flatMap(({ source }) => typeSchemas(source))),
  ...JSON.parse(read('docs/reference/openapi.json')).components.schemas,
};
const kinds = Object.values(schemas).filter(({ properties }) => properties?.kind?.enum && properties.apiVersion);

const parameters = [...workflows.values(), ...inRust(/^impl Params for (\w+)/gm).map((name) => schemas[name])];

const resolve = ({ $ref }) => schemas[$ref?.split('/').at(-1)];

/** Every schema within a resource or within the parameters of a workflow. */
function shownSchemas() {
  const found = new Set();
  const visit = (schema) => {
    if (typeof schema !== 'object' || found.has(schema)) return;
    found.add(schema);
    const { properties = {}, items, additionalProperties, oneOf = [], allOf = [] } = schema;
    [resolve(schema), ...Object.values(properties), items, additionalProperties, ...oneOf, ...allOf].forEach(visit);
  };

  kinds.flatMap(({ properties }) => [properties.metadata, properties.spec, properties.status]).forEach(visit);
  parameters.forEach(visit);
  return [...found];
}

/** A field's own description hides that of its type. */
function descriptions() {
  const describe = (schema) => schema && (schema.description ?? describe(resolve(schema) ?? schema.oneOf?.find(({ type }) => type !== 'null')));
  const fields = shownSchemas().flatMap(({ properties = {}, items }) => [...Object.values(properties), items]);
  return [...kinds.map(({ properties }) => properties.spec), ...parameters, ...fields].map(describe).filter(Boolean);
}

/** Maps each message to the catalog in which it belongs. */
export function messages() {
  const found = new Map();
  const add = (catalog, text) => found.has(text) || found.set(text, catalog);

  for (const { crate, source } of rust) {
    for (const { text, callee } of literals(source)) {
      const isFormat = callee?.endsWith('!') || callee === 'error';
      if (CODE.test(text.trim())) continue;

      for (const line of text.split('\n')) {
        const message = template(line, isFormat ? /\{\{|\}\}|(\{[^{}]*\})+/g : ALERT_LABEL);
        if (PROSE.test(message) && !CODE.test(message)) add(crate, message);
      }
    }
  }

  for (const path of files('standards', /\.rego$/)) {
    const texts = captures(read(path).replace(/("(?:[^"\\\n]|\\.)*")|^\s*#.*|`.*?`/gm, '$1'), /("(?:[^"\\\n]|\\.)*")/g).map((text) => JSON.parse(text));
    for (const text of texts.filter((text) => PROSE.test(text.trim()))) add('standards', template(text, /%[sdvq]/g));
  }

  for (const path of files('crates', /\/src\/.*\.sql$/)) {
    const texts = captures(read(path), /--.*|'((?:[^']|'')*)'/g).filter((text) => text && PROSE.test(text.trim()) && !CODE.test(text.trim()));
    for (const text of texts) add('sql', template(text.replaceAll("''", "'"), /%(\d\$)?[sIL]?/g));
  }

  const alerts = captures(read('crates/host/telemetry/rules/alerts.yml'), /^ +(?:summary|description): ["']?(.*?)["']?$/gm);
  for (const text of alerts) add('alerts', template(text, /\{\{.*?\}\}/g));

  for (const description of descriptions()) add('schemas', description);
  return found;
}

/** The names that need a label, by the table of the console's messages that holds it. */
export function names() {
  const shown = shownSchemas();
  const columns = inRust(/const COLUMNS[^=;]*=([^;]*);/g).flatMap((list) => captures(list, /\(\s*"([^"]+)",/g));
  const conditions = inRust(/^pub\S* const (?!PROCFILE)\w+: &str = "((?:[A-Z][a-z]+)+)";/gm);
  return {
    fields: [...shown.flatMap(({ properties = {} }) => Object.keys(properties)), ...columns],
    values: [...shown.flatMap((schema) => schema.enum ?? []), ...conditions],
    kinds: kinds.map(({ properties }) => properties.kind.enum[0]),
    nav: inRust(/^ {4}const PLURAL: &'static str = "(\w+)"/gm),
    workflows: [...workflows.keys(), ...inRust(/^ {4}const TYPE: &'static str = "([\w-]+)"/gm)],
    actions: inRust(/^ {4}\w+ = "([\w.-]+)", (?:Denied|Change|Start);/gm),
    steps: inRust(/Step::new\([^";]*"([\w-]+)"/g),
    events: inRust(/\.(?:log\w*|fail|finish)\(\s*(?:[\w:]+,\s*)?"([\w-]+)",/g),
  };
}
