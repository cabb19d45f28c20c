/** Maps URL paths to pages and back. */
import { idOf } from './scope';

/** Path patterns in order of precedence. `*` matches one segment. */
const ROUTES = {
  overview: '',
  databases: '/databases',
  database: '/databases/*/*',
  lineage: '/lineage',
  instance: '/applications/*/*/*',
  report: '/reports/*/*',
  servicemap: '/servicemap',
  explore: '/explore',
  alerts: '/alerts',
  runbook: '/alerts/*',
  operations: '/operations',
  operation: '/operations/*',
  audit: '/audit',
  users: '/users',
  members: '/members',
  portal: '/portal',
  offerings: '/offerings',
  capacity: '/capacity',
  flows: '/flows',
  handbook: '/handbook',
  controllers: '/controllers',
  keys: '/keys',
  scorecards: '/scorecards',
  resources: '/*',
  resource: '/*/*',
};

export interface RouteMatch {
  name: keyof typeof ROUTES | 'notFound';
  /** The decoded wildcard segments. */
  params: string[];
}

/** `plurals` are the discovered kinds, which get the generic resource pages. */
export function matchRoute(path: string, plurals: string[]): RouteMatch {
  for (const [name, pattern] of Object.entries(ROUTES)) {
    const segments = new RegExp(`^${pattern.replaceAll('*', '([^/]+)')}/?$`).exec(path)?.slice(1);
    if (!segments || (pattern.startsWith('/*') && !plurals.includes(segments[0] ?? ''))) continue;
    try {
      return { name: name as RouteMatch['name'], params: segments.map(decodeURIComponent) };
    } catch {
      break; // malformed percent-encoding
    }
  }
  return { name: 'notFound', params: [] };
}

export const pathTo = (...segments: string[]) => `/${segments.map(encodeURIComponent).join('/')}`;

/** The page for the response to a write: the resource, or the operation that awaits approval. */
export const resultPath = (plural: string, { kind, metadata }: { kind: string; metadata: { name: string; id?: string } }) =>
  pathTo(kind === 'Operation' ? 'operations' : plural, idOf(metadata));

/** Encodes the non-empty parameters, with a leading `?` if there are any. */
export function queryString(parameters: Record<string, string>): string {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return query && `?${query}`;
}

export const explorePath = (parameters: Record<string, string>) => `/explore${queryString(parameters)}`;
