<!-- Starts a workflow with fixed parameters after confirmation, and opens its operation. -->
<script lang="ts">
  import { OperationStarter } from '../../api/resources';
  import { t, translate } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  interface Props {
    type: string;
    params: Record<string, string | number | string[]>;
    /** The name in the dialog's title. */
    subject: string;
    permission: string | boolean;
    blocked?: string | false;
    /** Replaces the workflow's usual consequences. */
    effects?: string[] | undefined;
  }

  let { type, params, subject, permission, blocked = false, effects }: Props = $props();

  const label = $derived(translate(t().workflows, type));
  const starter = new OperationStarter();
  const onsubmit = async () => navigate(pathTo('operations', (await starter.start(type, params)).metadata.name));
</script>

<ActionButton {label} {permission} {blocked}>
  {#snippet dialog(onclose)}
    <FormDialog title="{label} {subject}" submitLabel={label} effects={effects ?? t().effects[type]} {onsubmit} {onclose} />
  {/snippet}
</ActionButton>
