<!-- Creates or edits a resource of any kind, as a form or as YAML, with dry-run validation. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import type { KindInfo } from '../../api/generated';
  import { apiPath, get } from '../../api/http';
  import { Mutation } from '../../api/request.svelte';
  import { putResource, updateResource, validateResource } from '../../api/resources';
  import { scopes } from '../../api/scopes.svelte';
  import { t, translate } from '../../i18n/index.svelte';
  import { UNFOLDED_FORMS, describeChanges, fieldRules, isEditable } from '../../model/forms';
  import { type Resource, type ResourceDraft, isObject, toDraft } from '../../model/resource';
  import { resultPath } from '../../model/routes';
  import { type JsonSchema, initialValue, resolveSchema, schemaFields, withFields } from '../../model/schema';
  import { BUILT_IN, isWithin } from '../../model/scope';
  import { navigate } from '../../router.svelte';
  import NameInput from '../cloud/NameInput.svelte';
  import SchemaField from '../schema/SchemaField.svelte';
  import YamlInput from '../schema/YamlInput.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import ScopeSelect from './ScopeSelect.svelte';

  interface Props {
    title: string;
    kind: KindInfo;
    resource?: Resource | undefined;
    /** Suggested values for a new resource. */
    template?: ResourceDraft | undefined;
    /** The scopes that can own a new resource. */
    owners?: string[];
    /** Reduces the form to these fields of the spec, for one job such as scaling. */
    only?: string[] | undefined;
    onsaved?: ((resource: Resource) => void) | undefined;
    onclose: () => void;
  }

  let { title, kind, resource, template, owners = [], only, onsaved, onclose }: Props = $props();

  /** A longer form folds the optional fields that have no value. */
  const SHORT_FORM_FIELDS = 6;
  const NAME_SCHEMA = { properties: { name: { type: 'string' } }, required: ['name'] };
  const LABELS_SCHEMA = { properties: { labels: { type: 'object', additionalProperties: { type: 'string' } } } };

  // The resource at the time of opening detects concurrent changes.
  // svelte-ignore state_referenced_locally
  const original = resource;
  const mutation = new Mutation();
  let root = $state.raw<JsonSchema>();
  let initial = $state.raw<ResourceDraft>({});
  let draft = $state.raw<ResourceDraft>({});
  let tab = $state<'form' | 'yaml'>('form');

  const setMetadata = (change: ResourceDraft['metadata']) => (draft = { ...draft, metadata: { ...draft.metadata, ...change } });

  const plural = $derived(kind.plural);
  const scope = $derived(draft.metadata?.scope ?? '');
  const zone = $derived(scopes.zoneOf(scope));
  const rules = $derived(fieldRules(plural, original));
  const offersYaml = $derived(!only && !Object.values(rules).some(({ masked }) => masked));
  const specSchema = $derived(resolveSchema(root?.properties?.['spec'] ?? {}, root ?? {}));
  const editable = $derived(only ?? schemaFields(specSchema).flatMap(({ name }) => (isEditable(plural, name, original) ? name : [])));
  const isProminent = (name: string) =>
    editable.length <= SHORT_FORM_FIELDS || UNFOLDED_FORMS.includes(plural) || specSchema.required?.includes(name) || (isObject(initial.spec) && name in initial.spec);
  const changes = $derived(original || only ? describeChanges(initial, draft, rules) : undefined);

  onMount(() =>
    mutation.run(async () => {
      root = await get<JsonSchema>(apiPath('schemas', plural));
      const metadata = { name: '', ...(owners[0] && { scope: owners[0] }), ...template?.metadata };
      const spec = template?.spec ?? initialValue(specSchema, root);
      initial = original ? toDraft(original) : { apiVersion: 'dujiang/v1', kind: kind.kind, metadata, spec };
      draft = initial;
    }),
  );

  function labelOf(path: string): string {
    const [part = '', field = part, ...keys] = path.split('.');
    return `${translate(t().fields, field)} ${keys.join('.')}`.trim();
  }

  async function onsubmit() {
    const saved = await (original ? updateResource(plural, draft, original) : putResource(plural, draft, undefined));
    if (saved.kind === 'Operation') navigate(resultPath(plural, saved));
    else onsaved?.(saved);
  }
</script>

{#snippet part(path: 'metadata' | 'spec', schema: JsonSchema)}
  <SchemaField {schema} root={root!} {path} {scope} {rules} problem={mutation.problem} value={draft[path]} onchange={(value) => (draft = { ...draft, [path]: value })} />
{/snippet}

<FormDialog
  {title}
  {mutation}
  {onclose}
  submitLabel={t().save}
  blocked={root ? changes?.length === 0 && t().forms.nothingChanged : t().loading}
  effects={changes?.map(({ path, before, after }) => `${labelOf(path)}: ${before} → ${after}`)}
  onvalidate={() => validateResource(plural, draft, original)}
  {onsubmit}
>
  {#if root}
    {#if offersYaml}
      <div class="tabs">
        {#each ['form', 'yaml'] as const as name (name)}
          <button type="button" aria-current={tab === name} onclick={() => (tab = name)}>{t().resources.tabs[name]}</button>
        {/each}
      </div>
    {/if}
    {#if tab === 'yaml'}
      <YamlInput attributes={{ 'aria-label': 'YAML' }} value={draft} onchange={(value) => (draft = isObject(value) ? value : {})} />
    {:else}
      {#if !original && !only}
        {#if kind.level && kind.level !== 'platform'}
          <ScopeSelect label={t().fields[kind.level === 'any' ? 'scope' : kind.level]} options={owners} bind:value={() => scope, (scope) => setMetadata({ scope })} />
        {/if}
        {#if rules['metadata.name']}
          {@render part('metadata', NAME_SCHEMA)}
        {:else}
          <NameInput parent={scope} isScope={['tenants', 'projects'].includes(plural)} bind:value={() => draft.metadata?.name ?? '', (name) => setMetadata({ name })} />
        {/if}
      {/if}
      {@render part('spec', withFields(specSchema, editable.filter(isProminent)))}
      {#if !only}
        <details open={editable.length === 0}>
          <summary>{t().forms.moreOptions}</summary>
          {@render part('spec', withFields(specSchema, editable.filter((name) => !isProminent(name))))}
          {@render part('metadata', LABELS_SCHEMA)}
        </details>
      {/if}
    {/if}
    {#if zone?.spec.approval}<StatusLabel tone="warning">{t().cloud.needsApproval(zone.metadata.name)}</StatusLabel>{/if}
    {#if isWithin(BUILT_IN, scope)}<p class="muted">{t().resources.manifest}</p>{/if}
  {/if}
</FormDialog>

<style>
  .tabs {
    margin-bottom: 0;
  }
</style>
