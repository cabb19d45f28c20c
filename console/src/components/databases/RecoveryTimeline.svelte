<!-- The restorable periods of a series, with a mark for each backup. -->
<script lang="ts">
  import type { BackupStatus } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { t } from '../../i18n/index.svelte';
  import { layOutTimeline } from '../../model/backup';
  import { formatTime } from '../../model/format';

  let { status }: { status: BackupStatus } = $props();

  const { windows, backups } = $derived(layOutTimeline(status, live.now));
  const description = $derived(windows.map(({ from, until }) => t().backups.window(formatTime(from), formatTime(until))).join(' '));
</script>

<p>{description || t().backups.noWindow}</p>
{#if backups[0]}
  <div class="track" role="img" aria-label={t().backups.timeline}>
    {#each windows as { from, left, width } (from)}<span class="window" style:left="{left}%" style:width="{width}%"></span>{/each}
    {#each backups as { label, type, left } (label)}<span class="backup {type}" style:left="{left}%" title={label}></span>{/each}
  </div>
  <div class="axis small muted"><span>{formatTime(backups[0].started_at)}</span><span>{t().backups.now}</span></div>
{/if}

<style>
  .track {
    position: relative;
    height: var(--s4);
    margin-top: var(--s3);
    background: var(--sunken);
  }

  .track span {
    position: absolute;
    top: 0;
    bottom: 0;
  }

  .window {
    background: var(--series-1);
    opacity: 0.5;
  }

  .backup {
    width: 2px;
    margin-left: -2px;
    background: var(--foreground);
  }

  .track .full {
    top: calc(-1 * var(--s2));
  }

  .axis {
    display: flex;
    justify-content: space-between;
    margin-bottom: var(--s3);
  }
</style>
