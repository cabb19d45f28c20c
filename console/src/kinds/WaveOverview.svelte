<!-- Overview tab of a wave: the progress, breaks and totals of its latest operation. -->
<script lang="ts">
  import type { Operation, WaveStatus } from '../api/generated';
  import { apiPath, get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { displayState, stateTone } from '../model/operation';
  import type { Resource } from '../model/resource';
  import { pathTo } from '../model/routes';

  type Comparison = { type: string; field: string; source: string; target: string; difference: string | null };
  type Progress = {
    activity: string;
    pause_ms: number | null;
    breaks: (Comparison & { key: string; explanation: string | null })[];
    reconciliation: { counts: Record<string, [number, number]>; totals: (Comparison & { group: string })[]; explained: number; unexplained: number };
  };

  let { resource }: { resource: Resource } = $props();

  const POLL_MS = 1_000;

  const name = $derived((resource.status as WaveStatus).operation);
  const latest = new Query<Operation>();
  $effect(() => (name ? latest.poll(POLL_MS, () => get(apiPath('operations', name))) : undefined));

  const progress = $derived(latest.value?.status.result as Progress | undefined);
  const text = $derived(t().waves);
  const sides = $derived([{ numeric: text.source }, { numeric: text.target }, { numeric: text.difference }]);
</script>

{#snippet values({ source, target, difference }: Comparison)}
  <td class="number">{source}</td>
  <td class="number">{target}</td>
  <td class="number">{#if Number(difference)}<StatusLabel tone="critical">{difference}</StatusLabel>{:else}{difference ?? '–'}{/if}</td>
{/snippet}

<ErrorMessage problem={latest.problem} />
{#if latest.value}
  <Section title={text.cutover}>
    <Table label={text.cutover} columns={[text.operation, t().fields.state, text.step, text.pause, text.breaks]} items={[latest.value]}>
      {#snippet row(operation)}
        {const state = $derived(displayState(operation))}
        <td><a href={pathTo('operations', operation.metadata.name)}>{operation.metadata.name}</a></td>
        <td><StatusLabel tone={stateTone(state)}>{t().states[state]}</StatusLabel></td>
        <td>{operation.status.step?.name ?? '–'} {progress?.activity}</td>
        <td>{progress?.pause_ms == null ? '–' : t().duration(progress.pause_ms)}</td>
        <td>{progress ? text.summary(progress.reconciliation.unexplained, progress.reconciliation.explained) : '–'}</td>
      {/snippet}
    </Table>
  </Section>
{/if}
{#if progress?.breaks.length}
  <Section title={text.breaks}>
    <Table label={text.breaks} columns={[t().fields.type, text.key, text.field, ...sides, text.explanation]} items={progress.breaks}>
      {#snippet row(it)}
        <td>{it.type}</td>
        <td>{it.key}</td>
        <td>{it.field}</td>
        {@render values(it)}
        <td>{it.explanation ?? '–'}</td>
      {/snippet}
    </Table>
  </Section>
{/if}
{#if progress?.reconciliation.totals.length}
  {const { counts, totals } = $derived(progress.reconciliation)}
  <Section title={text.records}>
    <Table label={text.records} columns={[t().fields.type, { numeric: text.read }, { numeric: text.loaded }, { numeric: text.missing }]} items={Object.entries(counts)}>
      {#snippet row([type, [read, loaded]])}
        <td>{type}</td>
        <td class="number">{read}</td>
        <td class="number">{loaded}</td>
        <td class="number">{read - loaded}</td>
      {/snippet}
    </Table>
  </Section>
  <Section title={text.totals}>
    <Table label={text.totals} columns={[t().fields.type, text.field, text.group, ...sides]} items={totals}>
      {#snippet row(it)}
        <td>{it.type}</td>
        <td>{it.field}</td>
        <td>{it.group}</td>
        {@render values(it)}
      {/snippet}
    </Table>
  </Section>
{/if}
