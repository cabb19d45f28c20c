/** Stands in for the telemetry collector, which fake hosts do not run. `platform.mjs` reads a real one. */

/** Serves one log line for `scope` and one series for `application`, but only to queries that select them. */
export async function fakeTelemetry(page, { scope, application, message }) {
  const serve = (pattern, respond) => page.route(pattern, (route, request) => route.fulfill({ json: respond(new URL(request.url()).searchParams) }));
  const success = (resultType, result) => ({ status: 'success', data: { resultType, result } });
  const line = { time: new Date().toISOString(), dc: 'a', process: application, level: 'error', message, fields: {} };

  await serve(/\/api\/v2\//, () => []);
  await serve(/\/api\/v1\/query\?/, () => success('vector', []));
  await serve(/\/v1\/logs\?/, (query) => ({ lines: query.get('scope') === scope ? [line] : [] }));
  await serve(/\/api\/v1\/query_range\?/, (query) => {
    const series = { metric: {}, values: [[Number(query.get('end')), '42']] };
    return success('matrix', query.get('query').includes(`=~"${application}"`) ? [series] : []);
  });
}
