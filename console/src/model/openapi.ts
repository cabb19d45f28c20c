/** Reads the operations of an OpenAPI 3 document. The document is untrusted: values of the wrong type are ignored. */
import { isObject, resolvePointer } from './resource';

export interface ApiOperation {
  method: string;
  summary: string;
  description: string;
  deprecated: boolean;
  parameters: { name: string; location: string; type: string; required: boolean; description: string }[];
  /** The media types of the request body. */
  body: string[];
  responses: { status: string; description: string }[];
}

const METHODS = ['get', 'head', 'post', 'put', 'patch', 'delete', 'options', 'trace'];
/** Ends cycles of references. */
const REFERENCE_DEPTH_MAX = 8;
/** References let a small document expand to a very large page. */
export const OPERATIONS_MAX = 500;
const ROWS_MAX = 100;

const text = (value: unknown) => (typeof value === 'string' ? value : '');
const list = (value: unknown): unknown[] => (Array.isArray(value) ? value.slice(0, ROWS_MAX) : []);
const entries = (value: unknown) => Object.entries(isObject(value) ? value : {}).filter(([name]) => !name.startsWith('x-'));

/** Follows references within the document only. */
function resolve(document: unknown, value: unknown, depth = 0): Record<string, unknown> {
  if (!isObject(value) || depth > REFERENCE_DEPTH_MAX) return {};
  const reference = text(value['$ref']);
  return reference.startsWith('#/') ? resolve(document, resolvePointer(document, reference), depth + 1) : value;
}

function readOperation(document: unknown, item: Record<string, unknown>, method: string): ApiOperation {
  const operation = resolve(document, item[method]);
  const parameters = [...list(item['parameters']), ...list(operation['parameters'])].map((value) => {
    const { name, in: location, schema, required, description } = resolve(document, value);
    const type = [resolve(document, schema)['type']].flat().map(text).join(' | ');
    return { name: text(name), location: text(location), type, required: required === true, description: text(description) };
  });
  // An operation's parameter overrides that of its path.
  const unique = new Map(parameters.filter(({ name }) => name).map((it) => [`${it.location} ${it.name}`, it]));
  const rows = (value: unknown) => entries(value).slice(0, ROWS_MAX);
  return {
    method: method.toUpperCase(),
    summary: text(operation['summary']),
    description: text(operation['description']),
    deprecated: operation['deprecated'] === true,
    parameters: [...unique.values()],
    body: rows(resolve(document, operation['requestBody'])['content']).map(([type]) => type),
    responses: rows(operation['responses']).map(([status, it]) => ({ status, description: text(resolve(document, it)['description']) })),
  };
}

/** The operations by path, and whether some are omitted because of `OPERATIONS_MAX`. */
export function listOperations(document: unknown): { paths: { path: string; operations: ApiOperation[] }[]; truncated: boolean } {
  const paths = [];
  let count = 0;
  for (const [path, value] of entries(resolvePointer(document, '/paths'))) {
    const item = resolve(document, value);
    const methods = METHODS.filter((method) => isObject(item[method]));
    count += methods.length;
    if (count > OPERATIONS_MAX) break;
    if (methods.length > 0) paths.push({ path, operations: methods.map((method) => readOperation(document, item, method)) });
  }
  return { paths, truncated: count > OPERATIONS_MAX };
}
