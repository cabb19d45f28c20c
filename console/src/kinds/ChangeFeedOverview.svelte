<!-- Overview tab of a change feed: its state, lag and backlog in each unit. -->
<script lang="ts">
  import type { ChangeFeed } from '../api/generated';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { formatMetric, serverText, t } from '../i18n/index.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const TONES = { Streaming: 'ok', Disconnected: 'warning', Pending: 'warning', Unknown: 'warning', Stopped: 'critical' } as const;

  const feed = $derived(resource as ChangeFeed);
  const { fields, changeFeeds: text } = $derived(t());
  const columns = $derived([text.unit, fields.status, { numeric: text.lag }, { numeric: text.backlog }, { numeric: text.limit }, text.reason]);
</script>

<Section title={fields.status}>
  <Table label={fields.status} {columns} items={Object.entries(feed.status.units ?? {})}>
    {#snippet row([unit, report])}
      {const state = $derived(report.state ?? 'Unknown')}
      <th class="nowrap">{unit}</th>
      <td><StatusLabel tone={TONES[state]}>{text.states[state]}</StatusLabel></td>
      <td class="number">{formatMetric(report.lag_s, 'number')}</td>
      <td class="number">{formatMetric(report.backlog_bytes, 'bytes')}</td>
      <td class="number">{formatMetric(report.limit_bytes, 'bytes')}</td>
      <td><Prose text={serverText(report.reason)} /></td>
    {/snippet}
  </Table>
  {#if feed.status.state === 'Stopped'}
    <p>{text.restart} <code translate="no">dujiang db feed restart {feed.metadata.name}</code></p>
  {/if}
</Section>

<Section title={text.tables}>
  <code translate="no">{feed.spec.tables.join(', ')}</code>
</Section>
