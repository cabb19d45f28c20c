<!-- Replaces the data of a service by one of its backups. -->
<script lang="ts">
  import type { FileBackup } from '../../api/generated';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  /** `service` is the id. */
  let { service, backup, onclose }: { service: string; backup: FileBackup; onclose: () => void } = $props();

  const starter = new OperationStarter();
  let discardCurrent = $state(false);

  async function onsubmit() {
    const operation = await starter.start('restore-service', { service, backup: backup.id, discard_current: discardCurrent });
    navigate(pathTo('operations', operation.metadata.name));
  }
</script>

<FormDialog title="{t().workflows['restore-service']} {service}" effects={t().effects['restore-service']} {onsubmit} {onclose}>
  <p>{t().fields.backup} <code>{backup.id.slice(0, 8)}</code> · {formatTime(backup.time)}</p>
  <label><input type="checkbox" bind:checked={discardCurrent} /> {t().catalog.discardCurrent}</label>
</FormDialog>
