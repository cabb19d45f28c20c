<!-- The rows of a health report, with a small chart for each trend, a dialog for a statement's plan, and a button that ends a session. -->
<script lang="ts">
  import type { HealthFormat, HealthReport, StatementPlan } from '../../api/generated';
  import { apiPath, get } from '../../api/http';
  import { live } from '../../api/live.svelte';
  import { isPermitted } from '../../api/permissions.svelte';
  import { Query } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { formatMetric, t, translate } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import WorkflowButton from '../cloud/WorkflowButton.svelte';
  import Dialog from '../ui/Dialog.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Loading from '../ui/Loading.svelte';
  import Table from '../ui/Table.svelte';

  let { label, report }: { label: string; report: HealthReport } = $props();

  const TIMEOUT_MS = 25_000;
  const HAS_PLAN = /^\(*(select|insert|update|delete|merge|with|values|table|prepare)\b/i;
  const plan = new Query<StatementPlan>();
  const explain = (unit: string, id: string) => plan.load(() => get(`${apiPath('units', unit, 'plan')}?query_id=${encodeURIComponent(id)}`, TIMEOUT_MS));

  const text = $derived(t().databaseHealth);
  const isNumeric = (format: HealthFormat) => format !== 'text' && format !== 'trend';
  const headings = $derived(report.columns.map(({ name, format }) => (isNumeric(format) ? { numeric: translate(text.columns, name) } : translate(text.columns, name))));
</script>

<!-- An interval without measurements has no bar, and an interval with the value zero has a flat bar. -->
{#snippet chart(values: (number | null)[])}
  {const peak = $derived(Math.max(...values.map(Number)) || 1)}
  <svg viewBox="0 0 {values.length} 21" preserveAspectRatio="none" role="img" aria-label={text.columns.trend}>
    {#each values as value, index (index)}
      {#if value !== null}<rect x={index} y={20 - (20 * value) / peak} width="0.8" height="21" />{/if}
    {/each}
  </svg>
{/snippet}

{#snippet endSession(unit: string, session: HealthReport['rows'][number]['values'])}
  {const pid = $derived(Number(session['pid']))}
  <WorkflowButton
    type="cancel-session"
    label={text.endSession}
    params={{ database: unit, pid, terminate: true }}
    subject={[pid, session['user'], session['application'], live.unitLabel(unit)].filter(Boolean).join(' · ')}
    permission={isPermitted('databases.maintain', live.status?.units[unit]?.unit.metadata.scope)}
    blocked={!(pid > 0) && text.noProcess}
    effects={text.endSessionEffects}
  />
{/snippet}

<Table {label} columns={[t().fields.unit, ...headings]} items={report.rows}>
  {#snippet row({ unit, values })}
    <td class="nowrap"><a href={pathTo('units', unit)}>{live.unitLabel(unit)}</a></td>
    {#each report.columns as { name, format } (name)}
      {const value = $derived(values[name])}
      <td class={{ number: isNumeric(format), statement: name === 'statement' }}>
        {#if Array.isArray(value)}{@render chart(value)}
        {:else if typeof value === 'number' && isNumeric(format)}{value < 0 ? '−' : ''}{formatMetric(Math.abs(value), format)}
        {:else if typeof value !== 'string'}–
        {:else if name === 'query_id'}
          {#if session.can('logs.read') && HAS_PLAN.test(`${values.statement}`)}<button title={value} onclick={() => explain(unit, value)}>{text.plan}…</button>{:else}–{/if}
        {:else if name === 'state'}{translate(text.states, value)}
        {:else}<code translate="no">{name === 'user' ? withNames(value) : value}</code>{/if}
        {#if name === 'statement' && 'pid' in values}<div>{@render endSession(unit, values)}</div>{/if}
      </td>
    {/each}
  {/snippet}
</Table>

{#if plan.busy || plan.value || plan.problem}
  <Dialog title={text.plan} wide onclose={() => plan.reset()}>
    <ErrorMessage problem={plan.problem} />
    {#if plan.value}<pre translate="no">{[plan.value.statement, '', ...plan.value.plan].join('\n')}</pre>{:else if plan.busy}<Loading />{/if}
    <button onclick={() => plan.reset()}>{t().close}</button>
  </Dialog>
{/if}

<style>
  svg {
    display: block;
    width: 240px;
    height: 28px;
    background: var(--sunken);
    fill: var(--accent);
  }

  .statement,
  pre {
    min-width: 12rem;
    white-space: pre-wrap;
    overflow-wrap: anywhere;
  }

  .statement > div {
    white-space: normal;
  }

  pre {
    margin-bottom: var(--s4);
  }
</style>
