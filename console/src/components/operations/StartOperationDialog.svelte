<!-- Starts any workflow from a form generated from its parameter schema. -->
<script lang="ts">
  import type { WorkflowInfo } from '../../api/generated';
  import { Mutation } from '../../api/request.svelte';
  import { OperationStarter } from '../../api/resources';
  import { serverText, t, translate } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { type JsonSchema, initialValue, targetParameter } from '../../model/schema';
  import { navigate } from '../../router.svelte';
  import SchemaField from '../schema/SchemaField.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  let {
    workflows,
    target,
    onclose,
  }: { workflows: WorkflowInfo[]; target: { kind: string; name: string } | undefined; onclose: () => void } = $props();

  const starter = new OperationStarter();
  const mutation = new Mutation();
  let type = $state('');
  let root = $state.raw<JsonSchema>({});
  let params = $state.raw<unknown>();

  function select(workflow: WorkflowInfo) {
    [type, root, mutation.problem] = [workflow.type, workflow.schema as JsonSchema, null];
    const parameter = target && targetParameter(root, target.kind);
    params = { ...(initialValue(root, root) as object), ...(parameter && { [parameter]: target?.name }) };
  }
</script>

<FormDialog
  title={t().operations.start}
  effects={t().effects[type] ?? (root.description ? [serverText(root.description)] : [])}
  disabled={!type}
  onvalidate={() => starter.validate(type, params)}
  onsubmit={async () => navigate(pathTo('operations', (await starter.start(type, params)).metadata.name))}
  {mutation}
  {onclose}
>
  <fieldset>
    <legend>{t().fields.type}</legend>
    {#each workflows as workflow (workflow.type)}
      <label><input type="radio" name="type" onchange={() => select(workflow)} /> {translate(t().workflows, workflow.type)}</label>
    {/each}
  </fieldset>
  {#key type}
    {#if type}<SchemaField
        schema={root}
        {root}
        path="params"
        problem={mutation.problem}
        value={params}
        onchange={(value) => (params = value)}
      />{/if}
  {/key}
</FormDialog>
