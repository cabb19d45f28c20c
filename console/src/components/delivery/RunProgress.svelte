<!-- The steps of a pipeline run, and its live log. -->
<script lang="ts">
  import type { BuildLog, Operation } from '../../api/generated';
  import { apiPath, get } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import { stateTone } from '../../model/operation';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  type Step = { name: string; duration_ms: number | null; tests: { passed: number; failed: number } | null };

  let { operation }: { operation: Operation } = $props();

  const POLL_MS = 1_000;
  const steps = $derived((operation.status.result as { steps?: Step[] } | undefined)?.steps ?? []);
  const path = $derived(apiPath('pipelines', operation.spec.target?.name ?? '', 'operations', operation.metadata.name, 'log'));
  const log = new Query<BuildLog>();

  async function append(url: string): Promise<BuildLog> {
    const { text = '', next = 0 } = log.value ?? {};
    const part = await get<BuildLog>(`${url}?offset=${next}`);
    return { text: text + part.text, next: part.next };
  }
  $effect(() => log.poll(POLL_MS, append.bind(null, path)));

  const text = $derived(t().delivery);
</script>

<Section title={text.steps}>
  <Table label={text.steps} columns={[text.step, t().fields.state, { numeric: t().fields.duration }, { numeric: text.tests }]} items={steps}>
    {#snippet row({ name, duration_ms, tests })}
      {const state = $derived(duration_ms === null ? operation.status.state : 'succeeded')}
      <td>{name}</td>
      <td><StatusLabel tone={stateTone(state)}>{t().states[state]}</StatusLabel></td>
      <td class="number">{duration_ms === null ? '–' : t().duration(duration_ms)}</td>
      <td class="number">{tests ? `${tests.passed} / ${tests.passed + tests.failed}` : '–'}</td>
    {/snippet}
  </Table>
</Section>
<Section title={text.log}>
  <ErrorMessage problem={log.problem} />
  <pre>{log.value?.text}</pre>
</Section>

<style>
  pre {
    overflow-wrap: anywhere;
    white-space: pre-wrap;
  }
</style>
