<!-- Restores a unit's database into a new copy. -->
<script lang="ts">
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  let { unit, onclose }: { unit: string; onclose: () => void } = $props();

  const starter = new OperationStarter();
  let copy = $state('');
  let time = $state('');

  async function submit() {
    const to = time ? { time: new Date(time).toISOString() } : 'latest';
    navigate(pathTo('operations', (await starter.start('restore', { database: unit, copy, to })).metadata.name));
  }
</script>

<FormDialog title={t().workflows.restore} effects={t().effects['restore']} onsubmit={submit} {onclose}>
  <label>{t().backups.copy}<input required bind:value={copy} /></label>
  <label>{t().backups.target}<input type="datetime-local" step="1" bind:value={time} /></label>
</FormDialog>
