<!-- The backups of a service, of an application's own members or of a durable cache, newest first, with the buttons that take and restore a backup. -->
<script lang="ts">
  import type { Application, Cache, Service } from '../../api/generated';
  import { serverText, t } from '../../i18n/index.svelte';
  import { readyCondition } from '../../model/cloud';
  import { formatBytes, formatTime } from '../../model/format';
  import { idOf } from '../../model/scope';
  import WorkflowButton from '../cloud/WorkflowButton.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import Prose from '../ui/Prose.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';
  import RestoreServiceDialog from './RestoreServiceDialog.svelte';

  let { resource, subject }: { resource: Service | Application | Cache; subject: 'service' | 'cache' } = $props();

  const { metadata, status } = $derived(resource);
  const record = $derived('revisions' in status ? status.member_backups : (status as (Service | Cache)['status']));
  const target = $derived({ [subject === 'cache' ? 'application' : 'service']: idOf(metadata) });
  const { fields, nav, catalog: text } = $derived(t());
  const backups = $derived([...(record?.backups ?? [])].reverse());
  // An application has no condition `Ready`. The server refuses a backup for which no member is ready.
  const isReady = $derived('revisions' in status || readyCondition(status)?.status === 'True');
</script>

<Section title={nav.backups}>
  {#snippet aside()}
    <div class="toolbar">
      <WorkflowButton type={`backup-${subject}`} params={target} subject={metadata.name} permission="applications.backup" blocked={!isReady && text.states.unready} />
    </div>
  {/snippet}
  {#if record?.backup_failure}<p class="subtitle"><StatusLabel tone="critical">{text.backupFailed}</StatusLabel> <Prose text={serverText(record.backup_failure)} /></p>{/if}
  {#if backups.length > 0}
    <Table label={nav.backups} columns={[fields.backup, fields.at, { numeric: text.size }, fields.actions]} items={backups} key={({ id }) => id}>
      {#snippet row(backup)}
        <th class="nowrap"><code title={backup.id}>{backup.id.slice(0, 8)}</code></th>
        <td>{formatTime(backup.time)} {#if backup.replaced_at}<span class="tag">{text.beforeRestore}</span>{/if}</td>
        <td class="number">{formatBytes(backup.bytes)}</td>
        <td>
          <!-- A service that is not ready may be locked by an interrupted restore, which only another restore ends. -->
          <ActionButton label={t().workflows.restore} permission="databases.transfer" blocked={!!metadata.deleted_at && t().resources.terminating}>
            {#snippet dialog(onclose)}<RestoreServiceDialog type={`restore-${subject}`} {target} name={metadata.name} {backup} {onclose} />{/snippet}
          </ActionButton>
        </td>
      {/snippet}
    </Table>
  {:else}
    <p><StatusLabel tone="warning">{text.noBackup}</StatusLabel></p>
  {/if}
</Section>
