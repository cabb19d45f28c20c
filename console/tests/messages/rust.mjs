/** Finds the string literals of Rust source that may reach a user, as xgettext does, but without a marker. */

const TOKEN = new RegExp(
  [
    /\/\/.*|'(?:\\.[^']*|[^\\'])'/u, // Comments and characters may contain quotes.
    /r(?<hashes>#*)"[^]*?"\k<hashes>/,
    /"(?<literal>(?:[^"\\]|\\[^])*)"/,
    /(?<callee>[\w!#]*)[([{]/,
    /(?<close>[)\]}])|\w+/,
  ]
    .map(({ source }) => source)
    .join('|'),
  'gu',
);

/** Their arguments are for logs, panics, lints, metrics, the API reference or comparisons. */
const INTERNAL_CALLEE =
  /^((trace|debug|info|warn|error|e?println|panic|unreachable|\w*assert\w*)!|expect|allow|path|register\w*|contains|(starts|ends)_with|strip_\w+|r?split\w*)$/;

const UNIT_TESTS = /^#\[cfg\(test\)\]\n(pub\S* )?mod \w+ \{[^]*/m;

const unescape = (literal) =>
  literal.replace(/\\(\n\s*|.)/g, (_, escaped) => (escaped === 'n' ? '\n' : escaped === 't' ? '\t' : escaped.trim()));

/** Each literal outside unit tests and internal calls, with the function or macro that it is passed to. */
export function literals(source) {
  const found = [];
  const callees = [];
  for (const { groups = {} } of source.replace(UNIT_TESTS, '').matchAll(TOKEN)) {
    const { literal, callee, close } = groups;
    if (callee !== undefined) callees.push(callee);
    if (close) callees.pop();
    if (literal && !callees.some((name) => INTERNAL_CALLEE.test(name))) found.push({ text: unescape(literal), callee: callees.at(-1) });
  }
  return found;
}

/** An entry of `params!`: `Move = "move", |params| TARGET, { FIELDS }`. */
const WORKFLOW = /((?:^ {4}\/\/\/.*\n)+)(?: +#.*\n)* {4}\w+ = "([\w-]+)",\s+\|[^]*?,\s+\{(\}|[^]*?^ {4}\})/gm;
const SCHEMA_TYPE = /((?:^\/\/\/.*\n)*)#\[derive\([^)]*ToSchema[^)]*\)\]\n(?:#.*\n)*pub\S* (?:struct|enum) (\w+) \{(\}|[^]*?^\})/gm;
const FIELD = /((?:^ +\/\/\/.*\n)+)(?: +#\[[^\]]*\]+\n)* +(?:pub\S* )?([a-z]\w*): .*?(\w+)>*,/gm;

const docstring = (comment) => comment.replace(/^ *\/\/\/ ?/gm, '').trim();

function schema([, comment, name, body]) {
  const fields = [...body.matchAll(FIELD)].map(([, doc, field, type]) => [field, { description: docstring(doc), $ref: type }]);
  return [name, { description: docstring(comment), properties: Object.fromEntries(fields) }];
}

/** Pairs of a workflow's type and an outline of the JSON Schema of its parameters. */
export const workflowSchemas = (source) => [...source.replace(UNIT_TESTS, '').matchAll(WORKFLOW)].map(schema);

/** Pairs of a type's name and an outline of its JSON Schema. */
export const typeSchemas = (source) => [...source.replace(UNIT_TESTS, '').matchAll(SCHEMA_TYPE)].map(schema);
