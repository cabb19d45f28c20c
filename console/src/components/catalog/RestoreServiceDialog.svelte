<!-- Replaces the data of a service or a durable cache by one of its backups. -->
<script lang="ts">
  import type { FileBackup } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import TimeInput from '../ui/TimeInput.svelte';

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
  let time = $state<string | null>();

  async function onsubmit() {
    const source = time ? { time } : { backup: backup.id };
    const operation = await starter.start(type, { ...target, ...source, discard_current: discardCurrent });
    navigate(pathTo('operations', operation.metadata.name));
  }
</script>

<FormDialog title="{t().workflows[type]} {name}" effects={t().effects[type]} {onsubmit} {onclose}>
  <p>{t().fields.backup} <code>{backup.id.slice(0, 8)}</code> · {formatTime(backup.time)}</p>
  {#if type === 'restore-service'}
    <TimeInput label={t().catalog.laterTime} earliest={Date.parse(backup.time)} latest={live.now} bind:value={time} />
  {/if}
  <label><input type="checkbox" bind:checked={discardCurrent} /> {t().catalog.discardCurrent}</label>
</FormDialog>
