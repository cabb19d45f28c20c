<!-- Starts the recovery drill of an application, with the commands of its pipeline stage or with the user's commands. -->
<script lang="ts">
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  let { application, onclose }: { application: string; onclose: () => void } = $props();

  const starter = new OperationStarter();
  let load = $state('');
  let check = $state('');
  const hasCommands = $derived(load !== '' || check !== '');
  const text = $derived(t().delivery.drill);

  async function onsubmit() {
    const operation = await starter.start('recovery-drill', { application, ...(hasCommands ? { commands: { load, check } } : {}) });
    navigate(pathTo('operations', operation.metadata.name));
  }
</script>

<FormDialog title={t().workflows['recovery-drill']} effects={t().effects['recovery-drill']} {onsubmit} {onclose}>
  <p class="muted">{text.hint}</p>
  <label>{text.load} <input required={hasCommands} autocapitalize="none" spellcheck="false" bind:value={load} /></label>
  <label>{text.check} <input required={hasCommands} autocapitalize="none" spellcheck="false" bind:value={check} /></label>
</FormDialog>
