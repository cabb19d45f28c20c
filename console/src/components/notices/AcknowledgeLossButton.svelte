<!-- Asks how a unit's data loss was corrected, acknowledges the loss, and opens the operation. -->
<script lang="ts">
  import { OperationStarter } from '../../api/resources';
  import { t, translate } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  const TYPE = 'acknowledge-loss';

  let { unit }: { unit: string } = $props();
  let reason = $state('');

  const label = $derived(translate(t().workflows, TYPE));
  const starter = new OperationStarter();
  const onsubmit = async () => navigate(pathTo('operations', (await starter.start(TYPE, { unit, reason })).metadata.name));
</script>

<ActionButton {label} permission="operations.create">
  {#snippet dialog(onclose)}
    <FormDialog title="{label} {unit}" submitLabel={label} effects={t().effects[TYPE]} {onsubmit} {onclose}>
      <label>{t().home.correction}<input bind:value={reason} required maxlength="500" /></label>
    </FormDialog>
  {/snippet}
</ActionButton>
