<!-- Displays a signed evidence report. The signature is verified offline, with an independently obtained key. -->
<script lang="ts">
  import type { Envelope } from '../../api/generated';
  import { serverText, t, translate } from '../../i18n/index.svelte';
  import { readReport } from '../../model/evidence';
  import { formatNumber, formatOffset, formatTime } from '../../model/format';
  import { eventLabel, stateTone } from '../../model/operation';
  import { withNames } from '../../model/scope';
  import Properties from '../ui/Properties.svelte';
  import Prose from '../ui/Prose.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  let { envelope, standalone }: { envelope: Envelope; standalone: boolean } = $props();

  const report = $derived(readReport(envelope));
  const longestMs = $derived(Math.max(1, ...report.units.flatMap((unit) => Object.values(unit.recovery_ms))));
  const text = $derived(t().evidence);

  /** A drill's report lists the rules of the operations within the drill as `OPERATION: RULE`. */
  function titleOfRule(name: string): string {
    const [first = '', rule] = name.split(': ');
    return rule ? `${translate(t().rules, rule)} (${withNames(first)})` : translate(t().rules, first);
  }
</script>

{#if standalone}
  <h1><Prose text={serverText(report.subject)} /></h1>
  <Properties
    items={[
      [t().fields.requested_by, report.requested_by],
      [t().fields.started_at, formatTime(report.started_at)],
    ]}
  />
{/if}
<Section title={text.title}>
  {#snippet aside()}
    <a href="data:application/json,{encodeURIComponent(JSON.stringify(envelope))}" download="{report.id}.json">{text.download}</a>
  {/snippet}
  <StatusLabel tone={stateTone(report.outcome)}>{t().states[report.outcome]}</StatusLabel>
  <span class="muted"><Prose text={serverText(report.conclusion)} /></span>

  {#each report.units as { unit, from, to, recovery_ms, requests, timeline }, index (index)}
    <h3>{withNames(unit)}{from && to ? ` · ${from} → ${to}` : ''}</h3>
    {#if Object.keys(recovery_ms).length > 0}
      <p class="muted">{text.recovery}</p>
      <dl>
        {#each Object.entries(recovery_ms).sort(([, a], [, b]) => a - b) as [layer, ms] (layer)}
          <dt>{translate(t().layers, layer)}</dt>
          <dd><span class="bar" style:width="{(60 * ms) / longestMs}%"></span> {t().duration(ms)}</dd>
        {/each}
      </dl>
    {/if}
    {#if requests}<p class="subtitle">{text.requests(requests.held, requests.longest_hold_ms, requests.failed)}</p>{/if}
    <Table label={text.timeline} columns={[{ numeric: text.elapsed }, text.layer, text.event, t().fields.message]} items={timeline}>
      {#snippet row({ after_ms, layer, name, detail })}
        <td class="number">{formatOffset(after_ms)}</td>
        <td class="nowrap">{t().layers[layer]}</td>
        <td class="nowrap">{eventLabel(t().events, name)}</td>
        <td class="muted"><Prose text={serverText(detail)} /></td>
      {/snippet}
    </Table>
  {/each}

  {#if report.verification}
    {const { acknowledged, violations, unknown, lost = 0 } = $derived(report.verification)}
    <h3>{text.verification}</h3>
    <StatusLabel tone={violations + lost === 0 ? 'ok' : 'critical'}>{text.result(acknowledged, violations, unknown, lost)}</StatusLabel>
  {/if}
  {#if report.measurements?.length}
    <h3>{text.measurements}</h3>
    <dl>
      {#each report.measurements as { name, value, unit, limit }, index (index)}
        <dt><Prose text={serverText(name)} /></dt>
        <dd class={{ exceeded: limit != null && value > limit }}>
          {formatNumber(value)}
          {unit}
          {limit == null ? '' : text.limit(formatNumber(limit))}
        </dd>
      {/each}
    </dl>
  {/if}
  {#if report.rules?.length}
    <h3>{text.rules}</h3>
    <dl>
      {#each report.rules as { name, holds, unknown, detail }, index (index)}
        {const title = $derived(titleOfRule(name))}
        <dt>
          {#if holds == null}{title}{:else}<StatusLabel tone={holds ? 'ok' : 'critical'}>{title}</StatusLabel>{/if}
        </dt>
        <dd class="muted">
          {#if holds == null}{unknown ? t().values.unknown : text.notEvaluated}:{/if} <span><Prose text={serverText(detail)} /></span>
        </dd>
      {/each}
    </dl>
  {/if}
  {#each report.remarks ?? [] as remark, index (index)}<p class="muted"><Prose text={serverText(remark)} /></p>{/each}
  <p class="more muted small">
    {text.signed(formatTime(report.ended_at))} <code>{envelope.signatures.map(({ keyid }) => keyid).join(' ')}</code><br />
    {text.verify} <code>dujiang evidence verify {report.id}.json</code>
  </p>
</Section>

<style>
  h3 {
    margin: var(--s5) 0 var(--s2);
  }
  dl {
    display: grid;
    grid-template-columns: fit-content(50%) 1fr;
    gap: var(--s1) var(--s4);
    margin: var(--s2) 0;
  }
  .bar {
    display: inline-block;
    height: 10px;
    background: var(--accent);
  }
  .exceeded {
    color: var(--critical);
  }
  code {
    overflow-wrap: anywhere;
  }
</style>
