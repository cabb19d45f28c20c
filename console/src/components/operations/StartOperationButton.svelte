<!-- Offers the discovered workflows that the user may start, optionally for one resource. -->
<script lang="ts">
  import { pollWorkflows } from '../../api/discovery.svelte';
  import type { WorkflowInfo } from '../../api/generated';
  import { Query } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import { type JsonSchema, targetParameter } from '../../model/schema';
  import ActionButton from '../ui/ActionButton.svelte';
  import StartOperationDialog from './StartOperationDialog.svelte';

  let { target }: { target?: { kind: string; name: string } } = $props();

  const discovered = new Query<WorkflowInfo[]>();
  $effect(() => pollWorkflows(discovered));

  const fitsTarget = ({ schema }: WorkflowInfo) => !target || targetParameter(schema as JsonSchema, target.kind);
  const all = $derived((discovered.value ?? []).filter((workflow) => workflow.requestable && fitsTarget(workflow)));
  const workflows = $derived(all.filter(({ action }) => session.can(action ?? '')));
</script>

{#if all.length > 0}
  <ActionButton label={t().operations.start} permission={workflows.length > 0}>
    {#snippet dialog(onclose)}<StartOperationDialog {workflows} {target} {onclose} />{/snippet}
  </ActionButton>
{/if}
