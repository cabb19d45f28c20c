<!-- Every unit's database: version, size, replication lag, backups and pending restarts. -->
<script lang="ts">
  import type { DatabaseView } from '../../api/generated';
  import { get } from '../../api/http';
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import { summarizeDatabase } from '../../model/backup';
  import { formatBytes } from '../../model/format';
  import { pathTo } from '../../model/routes';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Loading from '../ui/Loading.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  let { filter }: { filter: string } = $props();

  const POLL_MS = 10_000;
  const databases = new Query<Record<string, DatabaseView>>();
  $effect(() => databases.poll(POLL_MS, () => get('/v1/database-status')));

  const text = $derived(t().backups);
  const items = $derived(Object.entries(databases.value ?? {}).filter(([name]) => name.includes(filter.trim())));
  const columns = $derived([t().fields.unit, t().maintenance.slots, 'PostgreSQL', { numeric: text.size }, { numeric: text.lag }, text.last, text.verified, text.until, text.pendingRestart]);
  const size = (bytes: number | undefined) => (bytes === undefined ? '–' : formatBytes(bytes));
</script>

<ErrorMessage problem={databases.problem} />
{#if databases.value}
  <Table label={text.fleet} {columns} {items} key={([name]) => name}>
    {#snippet row([name, view])}
      {const summary = $derived(summarizeDatabase(view, live.status?.units[name]))}
      <td><a href={pathTo('units', name)}>{live.unitLabel(name)}</a></td>
      <td>{view.slots.join(', ') || t().maintenance.noSlots}</td>
      <td>{summary.versions.join(', ') || '–'}</td>
      <td class="number">{size(summary.bytes)}</td>
      <td class="number">{size(summary.lagBytes)}</td>
      {#each [summary.backedUpAt, summary.verifiedAt, summary.restorableUntil] as time, index (index)}
        <td>
          {#if !view.repository}<StatusLabel tone="critical">{text.noRepository}</StatusLabel>
          {:else if summary.error && index === 2}<StatusLabel tone="critical">{text.failing}</StatusLabel>
          {:else if time}{t().ago(Math.max(0, live.now - Date.parse(time)))}
          {:else}<StatusLabel tone="warning">{summary.isKnown ? text.none : text.unknown}</StatusLabel>{/if}
        </td>
      {/each}
      <td>
        {#if summary.pendingRestart.length}<StatusLabel tone="warning">{summary.pendingRestart.join(', ')}</StatusLabel>{:else}–{/if}
      </td>
    {/snippet}
  </Table>
{:else if !databases.problem}
  <Loading />
{/if}
