<!-- Starts a workflow with fixed parameters after confirmation, and opens its operation. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { OperationStarter } from '../../api/resources';
  import { t, translate } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  interface Props {
    type: string;
    params: Record<string, string | number | boolean | string[]>;
    /** The name in the dialog's title. */
    subject: string;
    permission: string | boolean;
    blocked?: string | false;
    /** Replaces the workflow's name. */
    label?: string | undefined;
    /** Replaces the workflow's usual consequences. */
    effects?: string[] | undefined;
  }

  let { type, params, subject, permission, blocked = false, label: ownLabel, effects }: Props = $props();

  const label = $derived(ownLabel ?? translate(t().workflows, type));

  /** Fixes the request when the dialog opens, because a refresh can give this button another row of its table. */
  function prepare() {
    const [starter, request] = [new OperationStarter(), { type, params }];
    const onsubmit = async () => navigate(pathTo('operations', (await starter.start(request.type, request.params)).metadata.name));
    return { title: label, subject, effects: effects ?? t().effects[type], onsubmit };
  }
</script>

<ActionButton {label} {permission} {blocked}>
  {#snippet dialog(onclose)}<FormDialog {...untrack(prepare)} {onclose} />{/snippet}
</ActionButton>
