/** Alerts from Prometheus and silences from Alertmanager, polled once for all pages. */
import { activeAlerts, asRuleGroup, findSilence, isHeartbeat } from '../model/alert';
import type { Alert, AlertmanagerAlert, Labels, RuleGroup, Silence } from '../model/prometheus';
import { get, send } from './http';
import { live } from './live.svelte';
import { Query } from './request.svelte';
import { session } from './session.svelte';
import { SCRAPE_INTERVAL_MS, instantQuery, prometheus } from './telemetry';

async function fetchRules() {
  if (session.isTenantUser) return [asRuleGroup(await get('/api/v2/alerts'))];
  return (await prometheus<{ groups: RuleGroup[] }>('rules', { type: 'alert' })).groups;
}

/** The collector adds its warnings about the present to the result of every query, so a constant is enough. */
async function fetchWarnings() {
  return (await instantQuery('1')).warnings;
}

async function fetchSilences() {
  const [silences, received] = await Promise.all([get<Silence[]>('/api/v2/silences'), get<AlertmanagerAlert[]>('/api/v2/alerts')]);
  return { silences: silences.filter(({ status }) => status.state !== 'expired'), received };
}

class AlertStore {
  readonly rules = new Query<RuleGroup[]>();
  readonly alertmanager = new Query<Awaited<ReturnType<typeof fetchSilences>>>();
  /** Why metrics and alerts may be missing, as untranslated server messages. */
  readonly warnings = new Query<string[]>();
  readonly firing = $derived(activeAlerts(this.rules.value ?? [], 'firing'));
  /** Without the silenced alerts and the heartbeat, which always fires. */
  readonly actionable = $derived(this.firing.filter((active) => !isHeartbeat(active) && !this.silenceOf(active.alert)));

  /** Polls until the returned function is called. */
  start(): () => void {
    const stops = [
      this.rules.poll(SCRAPE_INTERVAL_MS, fetchRules),
      this.alertmanager.poll(SCRAPE_INTERVAL_MS, fetchSilences),
      this.warnings.poll(SCRAPE_INTERVAL_MS, fetchWarnings),
    ];
    return () => stops.forEach((stop) => stop());
  }

  silenceOf(alert: Alert): Silence | undefined {
    const { silences = [], received = [] } = this.alertmanager.value ?? {};
    return findSilence(alert, silences, received);
  }

  /** Silences the alerts with these labels. The server sets `createdBy`. */
  async silence(labels: Labels, durationMs: number, comment: string) {
    const matchers = Object.entries(labels).map(([name, value]) => ({ name, value, isRegex: false }));
    const [startsAt, endsAt] = [live.now, live.now + durationMs].map((at) => new Date(at).toISOString());
    await send('POST', '/api/v2/silences', { matchers, startsAt, endsAt, comment });
    void this.alertmanager.load(fetchSilences);
  }

  async expire(silence: Silence) {
    await send('DELETE', `/api/v2/silence/${encodeURIComponent(silence.id)}`);
    void this.alertmanager.load(fetchSilences);
  }
}

export const alerts = new AlertStore();
