/** Sorts alerts and relates them to their rules, silences and runbooks. */
import type { Alert, AlertmanagerAlert, Labels, Rule, RuleGroup, Silence } from './prometheus';
import type { Tone } from './unit';

export interface ActiveAlert {
  rule: Rule;
  alert: Alert;
  tone: Exclude<Tone, 'ok'>;
}

const toneOfAlert = ({ labels }: Alert): ActiveAlert['tone'] => (labels['severity'] === 'critical' ? 'critical' : 'warning');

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
