<!-- Starts any workflow from a form generated from its parameter schema. -->
<script lang="ts">
  import { discovery } from '../../api/discovery.svelte';
  import type { Pipeline, WorkflowInfo } from '../../api/generated';
  import { apiPath, get } from '../../api/http';
  import { Mutation, Query } from '../../api/request.svelte';
  import { OperationStarter } from '../../api/resources';
  import { serverText, t, translate } from '../../i18n/index.svelte';
  import { pipelineOf } from '../../model/application';
  import { PARAMETER_RULES } from '../../model/forms';
  import { pathTo } from '../../model/routes';
  import { type JsonSchema, initialValue, targetOf, targetParameter } from '../../model/schema';
  import { navigate } from '../../router.svelte';
  import SchemaField from '../schema/SchemaField.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  let {
    workflows,
    target,
    onclose,
  }: { workflows: WorkflowInfo[]; target: { kind: string; name: string } | undefined; onclose: () => void } = $props();

  const id = $props.id();
  const starter = new OperationStarter();
  const mutation = new Mutation();
  let type = $state('');
  let root = $state.raw<JsonSchema>({});
  let params = $state.raw<unknown>();

  // The stages to choose from are those of the chosen pipeline, or of the chosen release's pipeline.
  const pipeline = new Query<Pipeline>();
  const chosen = $derived((params ?? {}) as { pipeline?: string; release?: string });
  const pipelineId = $derived(chosen.pipeline ?? pipelineOf(chosen.release ?? '', '').id);
  const rules = $derived({ ...PARAMETER_RULES, 'params.stage': { options: pipeline.value?.spec.stages.map(({ name }) => name) ?? [] } });

  $effect(() => {
    if (pipelineId) void pipeline.load(() => get(apiPath('pipelines', pipelineId)));
    return () => pipeline.reset();
  });

  /** The name of the kind that a workflow acts on. */
  function groupOf({ schema }: WorkflowInfo): string {
    const target = discovery.find(targetOf(schema as JsonSchema)?.kind ?? '');
    return target ? translate(t().nav, target.plural) : t().forms.otherOperations;
  }

  function select(selected: string) {
    const workflow = workflows.find((other) => other.type === selected)!;
    [type, root, mutation.problem] = [workflow.type, workflow.schema as JsonSchema, null];
    const parameter = target && targetParameter(root, target.kind);
    params = { ...(initialValue(root, root) as object), ...(parameter && { [parameter]: target?.name }) };
  }
</script>

<FormDialog
  title={t().operations.start}
  effects={t().effects[type] ?? (root.description ? [serverText(root.description).replaceAll('`', '')] : [])}
  blocked={!type && t().forms.chooseOperation}
  onvalidate={() => starter.validate(type, params)}
  onsubmit={async () => navigate(pathTo('operations', (await starter.start(type, params)).metadata.name))}
  {mutation}
  {onclose}
>
  <div>
    <label for={id}>{t().fields.type}</label>
    <select {id} required bind:value={() => type, select}>
      <option value="" disabled></option>
      {#each new Set(workflows.map(groupOf).sort()) as group (group)}
        <optgroup label={group}>
          {#each workflows.filter((workflow) => groupOf(workflow) === group) as workflow (workflow.type)}
            <option value={workflow.type}>{translate(t().workflows, workflow.type)}</option>
          {/each}
        </optgroup>
      {/each}
    </select>
  </div>
  {#key type}
    {#if type}<SchemaField
        schema={root}
        {root}
        {rules}
        path="params"
        problem={mutation.problem}
        value={params}
        onchange={(value) => (params = value)}
      />{/if}
  {/key}
</FormDialog>
