<!-- The state of the archive and of the control store's backups. -->
<script lang="ts">
  import type { ArchiveStatus } from '../../api/generated';
  import { get, send } from '../../api/http';
  import { Mutation, Query } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { serverText, t, translate } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Properties from '../ui/Properties.svelte';
  import Prose from '../ui/Prose.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  const POLL_MS = 10_000;
  const TONES = { True: 'ok', Unknown: 'warning', False: 'critical' } as const;

  const query = new Query<ArchiveStatus>();
  const backingUp = new Mutation();
  const text = $derived(t().archive);

  const fetchStatus = () => get<ArchiveStatus>('/v1/store/archive');
  $effect(() => query.poll(POLL_MS, fetchStatus));

  async function backUp() {
    await backingUp.run(() => send('POST', '/v1/store/backup'));
    await query.load(fetchStatus);
  }
</script>

<Section title={text.title}>
  {#snippet aside()}
    {#if session.can('store.backup')}<button type="button" disabled={backingUp.busy} onclick={backUp}>{text.backUp}</button>{/if}
  {/snippet}
  <ErrorMessage problem={backingUp.problem ?? query.problem} />
  {#if query.value}
    {const { repository, archived_at, backup, conditions } = $derived(query.value)}
    <Properties
      items={[
        [text.repository, repository],
        [text.archivedUntil, archived_at && formatTime(archived_at)],
        [text.lastBackup, backup && formatTime(backup.taken_at)],
      ]}
    />
    <ul class="item-list">
      {#each conditions as { type, status, reason } (type)}
        <li>
          <div>
            <strong>{translate(text.conditions, type)}</strong>
            <p class="muted"><Prose text={serverText(reason)} /></p>
          </div>
          <StatusLabel tone={TONES[status]}>{text.statuses[status]}</StatusLabel>
        </li>
      {/each}
    </ul>
  {/if}
</Section>
