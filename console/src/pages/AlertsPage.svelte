<!-- Firing and pending alerts, silences and alerting rules. -->
<script lang="ts">
  import { alerts } from '../api/alerts.svelte';
  import { live } from '../api/live.svelte';
  import { Mutation } from '../api/request.svelte';
  import { session } from '../api/session.svelte';
  import SilenceDialog from '../components/telemetry/SilenceDialog.svelte';
  import TelemetryError from '../components/telemetry/TelemetryError.svelte';
  import TelemetryWarnings from '../components/telemetry/TelemetryWarnings.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { serverText, t, translate } from '../i18n/index.svelte';
  import { type ActiveAlert, activeAlerts, alertingRules, identifyingLabels, runbookOf } from '../model/alert';
  import { formatTime } from '../model/format';
  import type { Alert, Labels, Rule, Silence } from '../model/prometheus';
  import { explorePath, pathTo } from '../model/routes';
  import { withNames } from '../model/scope';
  import { runbookNames } from '../runbooks';

  const mutation = new Mutation();
  const text = $derived(t().alerts);
  const rules = $derived(alertingRules(alerts.rules.value ?? []));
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
    {#each items as { rule, alert, tone } (JSON.stringify(alert.labels))}
      {const silence = $derived(alerts.silenceOf(alert))}
      {const { unit = '', dc = '', target_dc = dc } = $derived(alert.labels)}
      <li>
        <div>
          <StatusLabel tone={alert.labels['severity'] === 'heartbeat' ? 'ok' : tone}><span>{serverText(alert.annotations['summary'] ?? rule.name)}</span></StatusLabel>
          <p class="muted">{serverText(alert.annotations['description'])}</p>
          <p class="small muted">{severity(alert.labels)} · {rule.name} · {formatTime(alert.activeAt)}</p>
          {#if silence}<p class="small">{describe(silence)}</p>{/if}
        </div>
        <div class="toolbar">
          {#if live.status?.units[unit]}<a href={pathTo('units', unit)}>{withNames(unit)}</a>{/if}
          {#if live.status?.agents[target_dc]}<a href={pathTo('datacenters', target_dc)}>{target_dc}</a>{/if}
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
  <p class="subtitle">{session.isTenantUser ? text.firingCount(alerts.firing.length) : text.count(alerts.firing.length, rules.length)}</p>
  {@render list(alerts.firing)}
  {#if pending.length > 0}<Section title={text.pending}>{@render list(pending)}</Section>{/if}
  {#if silences.length > 0}
    <Section title={t().silences.title}>
      <ErrorMessage problem={mutation.problem} />
      <ul class="item-list">
        {#each silences as silence (silence.id)}
          <li>
            <div>
              <code>{silence.matchers.map(({ name, value }) => `${name}=${value}`).join(', ')}</code>
              <p class="muted">{describe(silence)}</p>
            </div>
            <p>
              <ActionButton
                label={t().silences.expire}
                permission="alerts.silence"
                onclick={() => mutation.run(() => alerts.expire(silence))}
              />
            </p>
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
