<!-- Firing and pending alerts, silences and alerting rules. -->
<script lang="ts">
  import { alerts } from '../api/alerts.svelte';
  import { session } from '../api/session.svelte';
  import AlertLinks from '../components/telemetry/AlertLinks.svelte';
  import SilenceDialog from '../components/telemetry/SilenceDialog.svelte';
  import TelemetryError from '../components/telemetry/TelemetryError.svelte';
  import TelemetryWarnings from '../components/telemetry/TelemetryWarnings.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import ConfirmButton from '../components/ui/ConfirmButton.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { serverText, t, translate } from '../i18n/index.svelte';
  import { type ActiveAlert, activeAlerts, alertingRules, identifyingLabels, isHeartbeat, runbookOf } from '../model/alert';
  import { formatTime } from '../model/format';
  import type { Alert, Labels, Rule, Silence } from '../model/prometheus';
  import { explorePath, pathTo } from '../model/routes';
  import { withNames } from '../model/scope';
  import { runbookNames } from '../runbooks';

  const text = $derived(t().alerts);
  const rules = $derived(alertingRules(alerts.rules.value ?? []));
  const firingCount = $derived(alerts.firing.filter((active) => !isHeartbeat(active)).length);
  const pending = $derived(activeAlerts(alerts.rules.value ?? [], 'pending'));
  const silences = $derived(alerts.alertmanager.value?.silences ?? []);
  /** The matchers of the silence being created. */
  let silencing = $state.raw<Labels | null>(null);

  const severity = (labels?: Labels) => translate(text.severities, labels?.['severity'] ?? '');
  const describe = ({ createdBy, endsAt, comment }: Silence) => t().silences.summary(createdBy, formatTime(endsAt), comment);
</script>

{#snippet actions(rule: Rule, alert?: Alert)}
  {const runbook = $derived(runbookOf((alert ?? rule).annotations, runbookNames))}
  {const labels = $derived({ alertname: rule.name, ...(alert && identifyingLabels(alert)) })}
  {#if runbook && 'href' in runbook}
    <a href={runbook.href} target="_blank" rel="noreferrer">{text.runbook}</a>
  {:else if runbook}
    <a href={pathTo('alerts', runbook.name)}>{text.runbook}</a>
  {/if}
  <ActionButton label="{t().silences.create}…" permission="alerts.silence" onclick={() => (silencing = labels)} />
{/snippet}

{#snippet list(items: ActiveAlert[])}
  <ul class="item-list">
    {#each items as active (JSON.stringify(active.alert.labels))}
      {const { rule, alert, tone } = $derived(active)}
      {const silence = $derived(alerts.silenceOf(alert))}
      <li>
        <div>
          <StatusLabel tone={isHeartbeat(active) ? 'ok' : tone}><span><Prose text={serverText(alert.annotations['summary'] ?? rule.name)} /></span></StatusLabel>
          <p class="muted"><Prose text={serverText(alert.annotations['description'])} /></p>
          <p class="small muted">{severity(alert.labels)} · {rule.name} · {formatTime(alert.activeAt)}</p>
          {#if silence}<p class="small">{describe(silence)}</p>{/if}
        </div>
        <div class="toolbar">
          <AlertLinks {alert} />
          {#if rule.query}<a href={explorePath({ metrics: rule.query })}>{t().fields.metrics}</a>{/if}
          {@render actions(rule, alert)}
        </div>
      </li>
    {/each}
  </ul>
{/snippet}

<h1>{t().nav.alerts}</h1>
<TelemetryWarnings />
{#if alerts.rules.problem}
  <TelemetryError problem={alerts.rules.problem} signal="alerts" />
{:else if !alerts.rules.value}
  <Loading />
{:else}
  <p class="subtitle">{session.isTenantUser ? text.firingCount(firingCount) : text.count(firingCount, rules.length)}</p>
  {@render list(alerts.firing)}
  {#if pending.length > 0}<Section title={text.pending}>{@render list(pending)}</Section>{/if}
  {#if silences.length > 0}
    <Section title={t().silences.title}>
      <ul class="item-list">
        {#each silences as silence (silence.id)}
          {const matchers = $derived(withNames(silence.matchers.map(({ name, value }) => `${name}=${value}`).join(', ')))}
          <li>
            <div>
              <code>{matchers}</code>
              <p class="muted">{describe(silence)}</p>
            </div>
            <div>
              <ConfirmButton label={t().silences.expire} subject={matchers} effects={[t().silences.expireEffect]} permission="alerts.silence" onconfirm={() => alerts.expire(silence)} />
            </div>
          </li>
        {/each}
      </ul>
    </Section>
  {/if}
  {#if !session.isTenantUser}
    <Section title={text.rules}>
      <Table
        label={text.rules}
        columns={[t().fields.name, text.severity, { numeric: text.for }, text.expression, t().fields.actions]}
        items={rules}
      >
        {#snippet row(rule)}
          <th>{rule.name}</th>
          <td class="nowrap">{severity(rule.labels)}</td>
          <td class="number">{t().duration((rule.duration ?? 0) * 1_000)}</td>
          <td>
            <a class="expression" href={explorePath({ metrics: rule.query })}><code>{rule.query}</code></a>
            {#if rule.health === 'err'}<p><StatusLabel tone="critical">{rule.lastError}</StatusLabel></p>{/if}
          </td>
          <td class="nowrap">{@render actions(rule)}</td>
        {/snippet}
      </Table>
    </Section>
  {/if}
{/if}
{#if silencing}<SilenceDialog labels={silencing} onclose={() => (silencing = null)} />{/if}

<style>
  .expression {
    display: -webkit-box;
    -webkit-box-orient: vertical;
    -webkit-line-clamp: 8;
    line-clamp: 8;
    overflow: hidden;
    color: inherit;
    text-decoration: none;
    overflow-wrap: anywhere;
  }
</style>
