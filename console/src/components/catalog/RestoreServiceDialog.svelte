<!-- Replaces the data of a service or a durable cache by one of its backups. -->
<script lang="ts">
  import type { FileBackup } from '../../api/generated';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  interface Props {
    type: 'restore-service' | 'restore-cache';
    /** The parameter of the operation that names the service or the application. */
    target: Record<string, string>;
    name: string;
    backup: FileBackup;
    onclose: () => void;
  }

  let { type, target, name, backup, onclose }: Props = $props();

  const starter = new OperationStarter();
  let discardCurrent = $state(false);
  let time = $state('');

  async function onsubmit() {
    const source = time ? { time: new Date(time).toISOString() } : { backup: backup.id };
    const operation = await starter.start(type, { ...target, ...source, discard_current: discardCurrent });
    navigate(pathTo('operations', operation.metadata.name));
  }
</script>

<FormDialog title="{t().workflows[type]} {name}" effects={t().effects[type]} {onsubmit} {onclose}>
  <p>{t().fields.backup} <code>{backup.id.slice(0, 8)}</code> · {formatTime(backup.time)}</p>
  {#if type === 'restore-service'}
    <label>{t().catalog.laterTime}<input type="datetime-local" step="1" bind:value={time} /></label>
  {/if}
  <label><input type="checkbox" bind:checked={discardCurrent} /> {t().catalog.discardCurrent}</label>
</FormDialog>
