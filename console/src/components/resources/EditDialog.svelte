<!-- Creates or edits a resource of any kind, as a form or as YAML, with dry-run validation. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import type { KindInfo } from '../../api/generated';
  import { apiPath, get } from '../../api/http';
  import { Mutation } from '../../api/request.svelte';
  import { putResource } from '../../api/resources';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import { type Resource, type ResourceDraft, changedFields, formatValue, isObject, toDraft } from '../../model/resource';
  import { resultPath } from '../../model/routes';
  import { type JsonSchema, initialValue } from '../../model/schema';
  import { navigate } from '../../router.svelte';
  import SchemaField from '../schema/SchemaField.svelte';
  import YamlInput from '../schema/YamlInput.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import ScopeSelect from './ScopeSelect.svelte';

  interface Props {
    title: string;
    kind: KindInfo;
    resource?: Resource;
    /** Suggested values for a new resource. */
    template?: (() => ResourceDraft) | undefined;
    onsaved: (resource: Resource) => void;
    onclose: () => void;
  }

  let { title, kind, resource, template, onsaved, onclose }: Props = $props();

  const FLOW_ENDS = ['environments', 'machines', 'externalsystems'];
  /** The references that a kind's schema declares as plain strings. */
  const PICKERS: Record<string, Record<string, string[]>> = {
    environments: { 'spec.zone': ['zones'], 'spec.template': ['templates'] },
    flowrules: { 'spec.from': FLOW_ENDS, 'spec.to': FLOW_ENDS },
    machines: { 'spec.flavor': ['flavors'], 'spec.image': ['images'] },
  };

  // The revision at the time of opening detects concurrent changes.
  // svelte-ignore state_referenced_locally
  const original = resource;
  const mutation = new Mutation();
  let root = $state.raw<JsonSchema>();
  let draft = $state.raw<ResourceDraft>({});
  let tab = $state<'form' | 'yaml'>('form');

  const scope = $derived(draft.metadata?.scope ?? '');
  const setScope = (scope: string) => (draft = { ...draft, metadata: { ...draft.metadata, scope } });
  const specSchema = $derived(root?.properties?.['spec'] ?? {});
  const metadataSchema = original
    ? { properties: { labels: {} } }
    : { properties: { name: { type: 'string' }, labels: {} }, required: ['name'] };
  const changes = $derived(original && root ? changedFields(toDraft(original), draft) : []);

  onMount(() =>
    mutation.run(async () => {
      root = await get<JsonSchema>(apiPath('schemas', kind.plural));
      const blank = { apiVersion: 'dujiang/v1', kind: kind.kind, metadata: { name: '' }, spec: initialValue(specSchema, root) };
      draft = original ? toDraft(original) : { ...blank, ...template?.() };
    }),
  );

  async function onsubmit() {
    const saved = await putResource(kind.plural, draft, original, false);
    if (saved.kind === 'Operation') navigate(resultPath(kind.plural, saved));
    else onsaved(saved);
  }
</script>

<FormDialog
  {title}
  {mutation}
  {onclose}
  submitLabel={t().save}
  disabled={!root}
  effects={changes.map(({ path, before, after }) => `${path}: ${formatValue(before) || '–'} → ${formatValue(after) || '–'}`)}
  onvalidate={() => putResource(kind.plural, draft, original, true)}
  {onsubmit}
>
  {#if root}
    <div class="tabs">
      {#each ['form', 'yaml'] as const as name (name)}
        <button type="button" aria-current={tab === name} onclick={() => (tab = name)}>{t().resources.tabs[name]}</button>
      {/each}
    </div>
    {#if tab === 'yaml'}
      <YamlInput attributes={{ 'aria-label': 'YAML' }} value={draft} onchange={(value) => (draft = isObject(value) ? value : {})} />
    {:else}
      {#if !original && kind.level && kind.level !== 'platform'}
        <ScopeSelect level={kind.level} value={scope} onchange={setScope} />
      {/if}
      {#each [['metadata', metadataSchema], ['spec', specSchema]] as const as [path, schema] (path)}
        <SchemaField
          {schema}
          {root}
          {path}
          {scope}
          pickers={PICKERS[kind.plural] ?? {}}
          problem={mutation.problem}
          value={draft[path]}
          onchange={(value) => (draft = { ...draft, [path]: value })}
        />
      {/each}
    {/if}
    {#if scope}<p class="muted">{t().cloud.fullName} <code>{scope}/{draft.metadata?.name || '…'}</code></p>{/if}
    {#if !session.isTenantUser}<p class="muted">{t().resources.manifest}</p>{/if}
  {/if}
</FormDialog>
