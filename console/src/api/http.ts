/** HTTP client for the API server: JSON, CSRF tokens, timeouts and RFC 9457 errors. */
import { isUserActive } from './activity';
import type { Problem } from './generated';

/** Problem details from the server, or from the console itself with status 0. */
export type ErrorDetails = Omit<Problem, 'type'>;

/** A failed request. */
export class ApiError extends Error {
  constructor(readonly problem: ErrorDetails) {
    super(problem.detail || problem.title);
  }
}

/** Maintained by the session store. */
export const credentials = { csrf: '', onUnauthorized: () => {} };

/** The write timeout exceeds the server's own 20 s. */
const TIMEOUT_MS = { read: 5_000, write: 25_000 };
const READ_ATTEMPTS = 3;

/** The texts of `Warning` headers, which the server writes as JSON strings. A browser decodes a header's UTF-8 as Latin-1. */
function readWarnings(header: string | null): string[] {
  const text = new TextDecoder().decode(Uint8Array.from(header ?? '', (character) => character.charCodeAt(0)));
  return [...text.matchAll(/"(?:[^"\\]|\\.)*"/g)].map(([quoted]) => JSON.parse(quoted));
}

/** Returns the decoded response, with its `Age` and `Warning` headers. Throws `ApiError`. */
export async function fetchJson<T>(
  method: string,
  path: string,
  options: { body?: unknown; headers?: HeadersInit; timeoutMs: number },
): Promise<{ value: T; ageMs: number; warnings: string[] }> {
  const headers = new Headers(options.headers);
  const body = options.body === undefined ? null : JSON.stringify(options.body);
  if (method !== 'GET') headers.set('x-csrf-token', credentials.csrf);
  if (!isUserActive()) headers.set('dujiang-unattended', '1');
  if (body) headers.set('content-type', 'application/json');
  const unreachable = { code: 'console.unreachable', title: '', status: 0 };
  const response = await fetch(path, { method, headers, body, signal: AbortSignal.timeout(options.timeoutMs) }).catch(() => {
    throw new ApiError(unreachable);
  });
  // A body that is not JSON comes from a proxy.
  const json = await response
    .text()
    .then((text) => (text ? JSON.parse(text) : undefined))
    .catch(() => null);
  if (response.ok && json !== null) {
    return { value: json as T, ageMs: Number(response.headers.get('age')) * 1_000, warnings: readWarnings(response.headers.get('warning')) };
  }
  const problem: ErrorDetails = json ?? { ...unreachable, status: response.status };
  if (['session.required', 'password.expired'].includes(problem.code) && path !== '/v1/session') credentials.onUnauthorized();
  throw new ApiError(problem);
}

/** Sends a write request once. */
export async function send<T>(method: string, path: string, body?: unknown, headers: HeadersInit = {}): Promise<T> {
  return (await fetchJson<T>(method, path, { body, headers, timeoutMs: TIMEOUT_MS.write })).value;
}

/** Asks the server to check a write request without executing it, and returns the warnings. */
export async function dryRun(method: string, path: string, body: unknown, headers: HeadersInit = {}): Promise<string[]> {
  const url = `${path}${path.includes('?') ? '&' : '?'}dry_run=true`;
  return (await fetchJson(method, url, { body, headers, timeoutMs: TIMEOUT_MS.write })).warnings;
}

/** Sends a GET request and retries it without a response. Expensive requests set `timeoutMs` and are not retried. */
export async function get<T>(path: string, timeoutMs?: number): Promise<T> {
  for (let attempt = 1; ; attempt++) {
    try {
      return (await fetchJson<T>('GET', path, { timeoutMs: timeoutMs ?? TIMEOUT_MS.read })).value;
    } catch (error) {
      const retryable = error instanceof ApiError && error.problem.code === 'console.unreachable';
      if (!retryable || timeoutMs || attempt === READ_ATTEMPTS) throw error;
    }
  }
}

/** Like `get`, but returns `null` for 404. */
export const getOptional = <T>(path: string) =>
  get<T>(path).catch((error) => (error instanceof ApiError && error.problem.status === 404 ? null : Promise.reject(error)));

/** A path under `/v1` with percent-encoded segments. */
export const apiPath = (...segments: string[]) => `/v1/${segments.map(encodeURIComponent).join('/')}`;

/** Headers that require this revision or, without one, that the object does not exist. */
export const precondition = (revision?: number) => (revision === undefined ? { 'if-none-match': '*' } : { 'if-match': `"${revision}"` });
