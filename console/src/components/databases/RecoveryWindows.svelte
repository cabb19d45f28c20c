<!-- The times to which some units can be restored. -->
<script lang="ts">
  import type { DatabaseView } from '../../api/generated';
  import { get } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import { backupStatus } from '../../model/backup';
  import { formatDateTime } from '../../model/format';
  import { withNames } from '../../model/scope';
  import ErrorMessage from '../ui/ErrorMessage.svelte';

  let { units }: { units: string[] } = $props();

  const databases = new Query<Record<string, DatabaseView>>();
  void databases.load(() => get('/v1/database-status'));

  /** Rounds up, so that the time that is shown lies within the window. */
  const firstSecond = (from: string) => new Date(Math.ceil(Date.parse(from) / 1_000) * 1_000).toISOString();

  function describe(view: DatabaseView | undefined): string {
    const windows = view && backupStatus(view)?.windows;
    if (!windows) return t().backups.unknown;
    return windows.map(({ from, until }) => t().backups.window(formatDateTime(firstSecond(from)), formatDateTime(until))).join(' ') || t().backups.noWindow;
  }
</script>

{#if databases.problem}<ErrorMessage problem={databases.problem} />{/if}
{#each databases.value ? units : [] as unit (unit)}
  <p class="small"><strong>{withNames(unit)}</strong> {describe(databases.value?.[unit])}</p>
{/each}
