/** Stands in for Prometheus and Alertmanager, which an API server on fake hosts lacks. */
import { readFile } from 'node:fs/promises';
import { parse } from 'yaml';

const RULES = new URL('../../../crates/host/telemetry/rules/alerts.yml', import.meta.url);

/** Fires the bundled rules with these names for `subject`, a set of labels. Returns the silences that the page creates. */
export async function fireAlerts(page, names, subject) {
  const bundled = parse(await readFile(RULES, 'utf8')).groups.flatMap((group) => group.rules);
  const rules = names.map((name) => {
    const { expr, labels, annotations } = bundled.find(({ alert }) => alert === name);
    const summary = annotations.summary.replace(/\{\{ \$labels\.(\w+) \}\}/g, (_, label) => subject[label]);
    const alert = {
      state: 'firing',
      activeAt: new Date().toISOString(),
      labels: { alertname: name, ...labels, ...subject },
      annotations: { ...annotations, summary },
    };
    return { type: 'alerting', name, query: expr, labels, annotations, health: 'ok', alerts: [alert] };
  });

  const silences = [];
  await page.route('/api/v1/rules?*', (route) => route.fulfill({ json: { data: { groups: [{ rules }] } } }));
  await page.route('/api/v2/alerts', (route) => route.fulfill({ json: [] }));
  await page.route('/api/v2/silences', (route, request) => {
    if (request.method() === 'POST') {
      silences.push({ ...request.postDataJSON(), id: String(silences.length), createdBy: 'wang', status: { state: 'active' } });
    }
    return route.fulfill({ json: silences });
  });
  return silences;
}
