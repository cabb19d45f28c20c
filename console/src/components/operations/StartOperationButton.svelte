<!-- Offers the discovered workflows that the user may start, optionally for one resource. -->
<script lang="ts">
  import { pollWorkflows } from '../../api/discovery.svelte';
  import type { WorkflowInfo } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { getActionScope, isPermitted } from '../../api/permissions.svelte';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import { type JsonSchema, targetParameter } from '../../model/schema';
  import ActionButton from '../ui/ActionButton.svelte';
  import StartOperationDialog from './StartOperationDialog.svelte';

  let { target }: { target?: { kind: string; name: string } } = $props();

  /** Their target's page has a button for each, which it shows only while that can succeed. */
  const WITH_OWN_BUTTON = ['restart', 'exec', 'restore-application', 'roll-back-upgrade', 'finalize-upgrade', 'roll-back-import', 'finalize-import', 'backup-service', 'restore-service', 'backup-cache', 'restore-cache'];
  /** These apply only to an application with members. */
  const NEED_MEMBERS = ['replace-member', 'recover-members'];
  /** These need a file or a password that only the CLI transfers. */
  const CLI_ONLY = ['import-database', 'import-dump', 'import-service', 'certify-operator'];

  const scope = getActionScope();
  const discovered = new Query<WorkflowInfo[]>();
  $effect(() => pollWorkflows(discovered));

  const omitted = $derived(target && live.applications[target.name]?.spec.members ? WITH_OWN_BUTTON : [...WITH_OWN_BUTTON, ...NEED_MEMBERS]);
  const fitsTarget = ({ type, schema }: WorkflowInfo) => !target || (!omitted.includes(type) && targetParameter(schema as JsonSchema, target.kind));
  const all = $derived((discovered.value ?? []).filter((workflow) => workflow.requestable && !CLI_ONLY.includes(workflow.type) && fitsTarget(workflow)));
  const workflows = $derived(all.filter(({ action }) => isPermitted(action ?? '', scope())));
</script>

{#if all.length > 0}
  <ActionButton label={t().operations.start} permission={workflows.length > 0}>
    {#snippet dialog(onclose)}<StartOperationDialog {workflows} {target} {onclose} />{/snippet}
  </ActionButton>
{/if}
