/** Sorts alerts and relates them to their rules, silences, runbooks, logs and subjects. */
import type { Alert, AlertmanagerAlert, Labels, Rule, RuleGroup, Silence } from './prometheus';
import { explorePath, pathTo, queryString } from './routes';
import type { Tone } from './unit';

export interface ActiveAlert {
  rule: Rule;
  alert: Alert;
  tone: Exclude<Tone, 'ok'>;
}

const toneOfAlert = ({ labels }: Alert): ActiveAlert['tone'] => (labels['severity'] === 'critical' ? 'critical' : 'warning');

/** The heartbeat always fires, to show that alerting works. */
export const isHeartbeat = ({ alert }: ActiveAlert) => alert.labels['severity'] === 'heartbeat';

export function alertingRules(groups: RuleGroup[]): Rule[] {
  return groups.flatMap(({ rules }) => rules.filter(({ type }) => type === 'alerting'));
}

/** Presents Alertmanager's alerts as firing rules, for a tenant's users, who cannot read the platform's rules. */
export function asRuleGroup(received: AlertmanagerAlert[]): RuleGroup {
  const rules = received.map(({ labels, annotations = {}, startsAt = '' }): Rule => {
    const alert: Alert = { labels, annotations, state: 'firing', activeAt: startsAt, value: '' };
    return { type: 'alerting', name: labels['alertname'] ?? '', query: '', alerts: [alert], health: 'unknown' };
  });
  return { name: '', rules };
}

/** Alerts in a state, by severity and then oldest first. */
export function activeAlerts(groups: RuleGroup[], state: Alert['state']): ActiveAlert[] {
  const all = alertingRules(groups).flatMap((rule) => {
    const matching = (rule.alerts ?? []).filter((alert) => alert.state === state);
    return matching.map((alert) => ({ rule, alert, tone: toneOfAlert(alert) }));
  });
  const rank = ({ tone }: ActiveAlert) => Number(tone !== 'critical');
  return all.sort((a, b) => rank(a) - rank(b) || Date.parse(a.alert.activeAt) - Date.parse(b.alert.activeAt));
}

/** The silence that mutes an alert. Alertmanager's copy of the alert has additional external labels. */
export function findSilence({ labels }: Alert, silences: Silence[], received: AlertmanagerAlert[]): Silence | undefined {
  const match = received.find((other) => Object.entries(labels).every(([name, value]) => other.labels[name] === value));
  return silences.find(({ id }) => match?.status.silencedBy.includes(id));
}

/** The labels that distinguish an alert from others of its rule. The digest is computed from the other labels. */
export function identifyingLabels({ labels }: Alert): Labels {
  return Object.fromEntries(Object.entries(labels).filter(([name]) => !['alertname', 'severity', 'dujiang_digest'].includes(name)));
}

/** Resolves `runbook_url` to one of the bundled runbooks in `names`, or to an external page. */
export function runbookOf(annotations: Record<string, string> | undefined, names: Iterable<string>): { name: string } | { href: string } | null {
  const url = annotations?.['runbook_url'] ?? '';
  const anchor = /^docs\/runbooks\/[\w-]+\.md#(\w+)$/.exec(url)?.[1];
  const bundled = [...names].find((name) => name.toLowerCase() === anchor);
  if (bundled) return { name: bundled };
  // Other schemes, such as `javascript:`, must not become links.
  return /^https?:\/\//.test(url) ? { href: url } : null;
}

/** A rule's condition holds for some minutes before its alert starts, so the cause is earlier. */
const LEAD_MINUTES = 15;
const WEEK_MINUTES = 7 * 24 * 60;

/** The page with the logs of what an alert is about, from shortly before the alert until now. */
export function logsPath({ labels, activeAt }: Pick<Alert, 'labels' | 'activeAt'>, now: number): string {
  const { unit = '', application, process = application, dc = '', target_dc = dc } = labels;
  const minutes = Math.min(WEEK_MINUTES, LEAD_MINUTES + Math.max(0, Math.ceil((now - Date.parse(activeAt)) / 60_000) || 0));
  // Without a unit or a process, the routine lines of every program would hide the cause.
  const filter = unit ? { unit } : process ? { logs: `process=${process}` } : { dc: target_dc, level: 'warn' };
  return explorePath({ last: `${minutes}m`, ...filter });
}

/** The health report of a unit in which to look first for the cause of each alert. */
const HEALTH_TOPICS: Record<string, string> = {
  LockWaitLong: 'blocking',
  LongTransaction: 'blocking',
  UnitNotServing: 'blocking',
  ConnectionsAlmostExhausted: 'waits',
  UnitOverloaded: 'waits',
  LatencyHigh: 'statements',
  DatabaseAlmostFull: 'growth',
  DatabaseFull: 'growth',
};

/** The pages of the resources that an alert names, by plural and id. */
export function subjectsOf({ alertname = '', unit, application, host, dc, target_dc = dc }: Labels) {
  const query = queryString({ health: HEALTH_TOPICS[alertname] ?? '' });
  const named = Object.entries({ units: unit, applications: application, hosts: host, datacenters: target_dc });
  return named.flatMap(([plural, id]) => (id ? { plural, id, href: pathTo(plural, id) + (plural === 'units' ? query : '') } : []));
}
