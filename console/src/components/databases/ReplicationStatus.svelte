<!-- The state and the lag of a unit's logical replication. -->
<script lang="ts">
  import type { DatabaseView } from '../../api/generated';
  import { get } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import { formatBytes } from '../../model/format';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { unit }: { unit: string } = $props();

  const POLL_MS = 5000;
  const TONES = { streaming: 'ok', copying: 'warning', unknown: 'warning', diverged: 'critical', disconnected: 'critical', failed: 'critical' } as const;
  const databases = new Query<Record<string, DatabaseView>>();
  $effect(() => databases.poll(POLL_MS, () => get('/v1/database-status')));

  const text = $derived(t().maintenance);
  const link = $derived(databases.problem ? undefined : databases.value?.[unit]?.replication);
  const phase = $derived(link?.state ?? 'unknown');
  const lag = $derived(link?.lag_bytes);
</script>

<p>
  {text.replication}: <StatusLabel tone={TONES[phase]}>{text.replicationStates[phase]}</StatusLabel>
  {#if typeof lag === 'number'}{text.lag}: {formatBytes(lag)}{/if}
</p>
