<!-- The latest log lines that match a filter. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { type LogFilter, searchLogs } from '../../api/telemetry';
  import { t } from '../../i18n/index.svelte';
  import { type LogEntry, toLogEntries } from '../../model/log';
  import { explorePath } from '../../model/routes';
  import Loading from '../ui/Loading.svelte';
  import Section from '../ui/Section.svelte';
  import LogLines from './LogLines.svelte';
  import TelemetryError from './TelemetryError.svelte';

  let { title, query = '', dc = '', unit = '', scope = '' }: Partial<Record<'title' | 'query' | 'dc' | 'unit' | 'scope', string>> = $props();

  const MAX_LINES = 10;
  const WINDOW_MS = 24 * 3_600_000;
  const POLL_MS = 5_000;

  const results = new Query<LogEntry[]>();

  const allowed = $derived(session.can('logs.read'));

  $effect(() => {
    if (!allowed) return;
    // Excludes trace spans, which are logged at debug level.
    const filter: LogFilter = { query, dc, unit, level: 'info' };
    return results.poll(POLL_MS, async () =>
      toLogEntries((await searchLogs(filter, { from: live.now - WINDOW_MS, limit: MAX_LINES, scope })).lines),
    );
  });

  const path = (logs: string) => explorePath({ last: '1d', logs, dc, unit, scope });
</script>

{#if allowed}
  <Section title={title ?? t().fields.logs}>
    {#snippet aside()}<a href={path(query)}>{t().viewAll}</a>{/snippet}
    {#if results.problem}
      <TelemetryError problem={results.problem} signal="logs" />
    {:else if !results.value}
      <Loading />
    {:else if results.value.length === 0}
      <p class="empty">{t().logs.none}</p>
    {:else}
      <LogLines lines={results.value} trace={(id) => path(`trace=${id}`)} />
    {/if}
  </Section>
{/if}
