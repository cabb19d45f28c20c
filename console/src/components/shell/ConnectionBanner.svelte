<!-- Warns that the displayed data is stale while the control plane is unreachable. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { t } from '../../i18n/index.svelte';
  import { formatClock } from '../../model/format';

  const RESTORED_NOTICE_MS = 8_000;

  let lostSince = $state('');
  let restored = $state(false);

  let previous = live.connection;

  $effect(() => {
    const isRestored = previous === 'disconnected' && live.connection === 'connected';
    previous = live.connection;
    if (previous === 'disconnected') lostSince = formatClock(new Date().toISOString());
    if (!isRestored) return;
    restored = true;
    const timer = setTimeout(() => (restored = false), RESTORED_NOTICE_MS);
    return () => {
      clearTimeout(timer);
      restored = false;
    };
  });
</script>

<div role="status">
  {#if live.connection === 'disconnected'}
    <p class="lost">
      <strong>{t().connection.lost(lostSince)}</strong>
      {live.status ? t().connection.asOf(formatClock(live.status.at)) : ''}
      {t().connection.impact}
    </p>
  {:else if restored}
    <p class="restored">{t().connection.restored}</p>
  {/if}
</div>

<style>
  div {
    position: sticky;
    top: 0;
    z-index: 1;
  }
  p {
    padding: var(--s2) var(--s4);
    text-align: center;
  }

  .lost {
    background: var(--critical);
    color: var(--surface);
  }

  .restored {
    background: var(--accent-soft);
  }
</style>
