<!-- A unit's recovery timeline, backups and copies, with the operations on them. -->
<script lang="ts">
  import type { DatabaseView } from '../../api/generated';
  import { get } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { serverText, t } from '../../i18n/index.svelte';
  import { backupStatus } from '../../model/backup';
  import { formatBytes, formatTime } from '../../model/format';
  import WorkflowButton from '../cloud/WorkflowButton.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Prose from '../ui/Prose.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';
  import RecoveryTimeline from './RecoveryTimeline.svelte';
  import RestoreDialog from './RestoreDialog.svelte';

  let { unit }: { unit: string } = $props();

  const POLL_MS = 10_000;
  const databases = new Query<Record<string, DatabaseView>>();
  $effect(() => databases.poll(POLL_MS, () => get('/v1/database-status')));

  const text = $derived(t().backups);
  const view = $derived(databases.value?.[unit]);
  const status = $derived(view && backupStatus(view));
  const copies = $derived(Object.entries(view?.replicas ?? {}).flatMap(([dc, report]) => report.copies.map((copy) => ({ dc, ...copy }))));
</script>

{#snippet action(type: string, params: Record<string, string>, subject = unit)}
  <WorkflowButton {type} params={{ database: unit, ...params }} {subject} permission="databases.maintain" />
{/snippet}

<Section title={text.title}>
  {#snippet aside()}
    <div class="toolbar">
      {@render action('backup', {})}
      {@render action('verify-backup', {})}
      <ActionButton label={t().workflows.restore} permission="databases.maintain">
        {#snippet dialog(onclose)}<RestoreDialog {unit} {onclose} />{/snippet}
      </ActionButton>
    </div>
  {/snippet}
  <ErrorMessage problem={databases.problem} />
  {#if status}
    {#if status.error}<p><StatusLabel tone="critical"><Prose text={serverText(status.error)} /></StatusLabel></p>{/if}
    {#each status.series?.gaps ?? [] as gap (gap)}
      <p><StatusLabel tone="critical">{text.gap(gap.first_segment, gap.last_segment)}</StatusLabel></p>
    {/each}
    <RecoveryTimeline {status} />
    <Table label={text.title} columns={[text.label, t().fields.type, text.finished, { numeric: text.size }, { numeric: text.stored }, text.verified]} items={[...(status.series?.backups ?? [])].reverse()}>
      {#snippet row(backup)}
        <td>{backup.label}</td>
        <td>{text.types[backup.type]}</td>
        <td>{formatTime(backup.finished_at)}</td>
        <td class="number">{formatBytes(backup.bytes)}</td>
        <td class="number">{formatBytes(backup.stored_bytes)}</td>
        <td>
          {#if backup.has_damaged_files || backup.has_checksum_errors}
            <StatusLabel tone="critical">{text.damaged}</StatusLabel>
          {:else}
            {backup.verified_at ? formatTime(backup.verified_at) : '–'}
          {/if}
        </td>
      {/snippet}
    </Table>
  {:else if view}
    <StatusLabel tone={view.repository ? 'warning' : 'critical'}>{view.repository ? text.unknown : text.noRepository}</StatusLabel>
  {/if}
</Section>
{#if copies.length > 0}
  <Section title={text.copies}>
    <Table label={text.copies} columns={[text.copy, t().fields.dc, text.asOf, text.actions]} items={copies}>
      {#snippet row({ name, dc, recovered_until })}
        <td>{name}</td>
        <td>{dc}</td>
        <td>{recovered_until ? formatTime(recovered_until) : text.unknown}</td>
        <td>{@render action('delete-copy', { copy: name }, name)}</td>
      {/snippet}
    </Table>
  </Section>
{/if}
