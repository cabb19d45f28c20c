<!-- Restores a unit's database into a new copy. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import TimeInput from '../ui/TimeInput.svelte';
  import RecoveryWindows from './RecoveryWindows.svelte';

  let { unit, onclose }: { unit: string; onclose: () => void } = $props();

  const starter = new OperationStarter();
  let copy = $state('');
  let time = $state<string | null>();

  const params = $derived({ database: unit, copy, to: time ? { time } : 'latest' });
  const onsubmit = async () => navigate(pathTo('operations', (await starter.start('restore', params)).metadata.name));
</script>

<FormDialog title={t().workflows.restore} subject={unit} effects={t().effects['restore']} onvalidate={time ? () => starter.validate('restore', params) : undefined} {onsubmit} {onclose}>
  <label>{t().backups.copy}<input required bind:value={copy} /></label>
  <TimeInput label={t().backups.target} latest={live.now} bind:value={time} />
  <RecoveryWindows units={[unit]} />
</FormDialog>
