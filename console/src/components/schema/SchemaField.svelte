<!-- Renders a form control for a JSON Schema, recursively. Only unions are edited as YAML. -->
<script lang="ts">
  import { discovery } from '../../api/discovery.svelte';
  import type { ErrorDetails } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { listAcrossKinds } from '../../api/resources';
  import { serverText, t, translate } from '../../i18n/index.svelte';
  import type { FieldRules } from '../../model/forms';
  import { formatDateInput } from '../../model/format';
  import { type Resource, isObject } from '../../model/resource';
  import { type JsonSchema, initialValue, resolveSchema, schemaFields } from '../../model/schema';
  import { idOf, innerScope, isWithin, labelOf, pathOf } from '../../model/scope';
  import MapInput from './MapInput.svelte';
  import YamlInput from './YamlInput.svelte';
  import SchemaField from './SchemaField.svelte';

  interface Props {
    schema: JsonSchema;
    /** The schema that `$ref` is relative to. */
    root: JsonSchema;
    /** Empty for the top-level object. */
    label?: string;
    /** The field path, as in the server's validation errors. */
    path: string;
    required?: boolean;
    /** The scope in which references are resolved; empty to offer those of all scopes. */
    scope?: string;
    rules?: FieldRules;
    problem: ErrorDetails | null;
    value: unknown;
    /** `undefined` omits the field. */
    onchange: (value: unknown) => void;
  }

  let { schema: unresolved, root, label = '', path, required = true, scope = '', rules = {}, problem, value, onchange }: Props = $props();

  const id = $props.id();
  const schema = $derived(resolveSchema(unresolved, root));
  /** The item schema of an array, or else the schema itself. */
  const element = $derived(schema.items ? resolveSchema(schema.items, root) : schema);
  const items = $derived<unknown[]>(Array.isArray(value) && value.length > 0 ? value : rules[path]?.nonEmpty ? [undefined] : []);
  const fields = $derived(isObject(value) ? value : {});
  const invalid = $derived(problem?.errors?.some(({ field }) => field === path) ?? false);
  const attributes = $derived({ id, required, 'aria-invalid': invalid, 'aria-describedby': `${id}-hint` });

  // A reference offers the existing resources. If they cannot be listed, it is a text field.
  const referenced = new Query<Map<string, string>>();
  const plural = $derived(discovery.kinds.find(({ kind }) => kind === element.references)?.plural);
  const rule = $derived(rules[path.replace(/\[\d+\]$/, '')] ?? {});
  const isReference = $derived(!!(plural ?? rule.picks) && (!plural || discovery.can('resources.read', plural)));
  /** The schema of a map's values. */
  const entry = $derived(isObject(schema.additionalProperties) ? resolveSchema(schema.additionalProperties, root) : undefined);

  /** The label of each value. */
  async function fetchChoices() {
    const resources = await listAcrossKinds(rule.picks ?? [plural!], rule.anyScope ? '' : scope);
    // Selecting a scope also lists the environments beside it.
    const isReachable = (resource: Resource) => rule.anyScope || resource.kind !== 'Environment' || isWithin(innerScope(resource), scope);
    const entries = resources
      .filter((resource) => !resource.metadata.deleted_at && isReachable(resource))
      .map(({ metadata }): [string, string] => {
        if (rule.by === 'path') return [pathOf(metadata), pathOf(metadata)];
        return [rule.by === 'name' ? metadata.name : idOf(metadata), scope ? metadata.name : labelOf(metadata)];
      });

    return new Map(entries.sort());
  }

  $effect(() => {
    if (isReference) void referenced.load(fetchChoices);
  });
  const choices = $derived(element.enum ?? (isReference && !referenced.problem ? [...(referenced.value?.keys() ?? [])] : null));
  const options = $derived([...new Set([...(choices ?? []), ...[value ?? []].flat().map(String)])]);
  const optionLabel = (option: string) => (element.enum ? translate(t().values, option) : (referenced.value?.get(option) ?? option));
  const toggle = (option: string) => onchange(items.includes(option) ? items.filter((item) => item !== option) : [...items, option]);
</script>

{#snippet hint()}
  <p id="{id}-hint" class="hint small muted">
    {#each serverText(schema.description).split('`') as part, index (index)}{#if index % 2}<code>{part}</code>{:else}{part}{/if}{/each}
  </p>
{/snippet}

{#snippet entryField(key: string, value: unknown, onchange: (value: unknown) => void)}
  <SchemaField schema={entry!} {root} label={t().forms.valueOf(key)} path="{path}.{key}" {problem} {scope} {rules} {value} {onchange} />
{/snippet}

{#if schema.properties || schema.items || entry?.type}
  <fieldset class={{ invalid }}>
    {#if label}
      <legend>
        {#if required || !schema.properties}
          {label}
        {:else}
          <label>
            <input type="checkbox" bind:checked={() => value != null, (set) => onchange(set ? initialValue(schema, root) : undefined)} />
            {label}
          </label>
        {/if}
      </legend>
      {@render hint()}
    {/if}
    {#if entry?.type}
      {const isText = $derived(entry.type === 'string')}
      <MapInput value={fields} masked={!!rule.masked} blank={isText ? '' : initialValue(entry, root)} field={isText ? undefined : entryField} {onchange} />
    {:else if schema.items && choices}
      <div class="toolbar">
        {#each options as option (option)}
          <label><input type="checkbox" checked={items.includes(option)} onchange={() => toggle(option)} /> {optionLabel(option)}</label>
        {/each}
      </div>
    {:else if schema.items}
      <div class="fields nested">
        {#each items as item, index (`${index}/${items.length}`)}
          {const replace = $derived((...next: unknown[]) => onchange([...items.slice(0, index), ...next, ...items.slice(index + 1)]))}
          <div class="item">
            <SchemaField
              schema={element}
              {root}
              label="{label} {index + 1}"
              path="{path}[{index}]"
              {problem}
              {scope}
              {rules}
              value={item}
              onchange={replace}
            />
            <button type="button" disabled={rule.nonEmpty && items.length === 1} onclick={() => replace()}>{t().resources.remove}</button>
          </div>
        {/each}
        <p><button type="button" onclick={() => onchange([...items, initialValue(element, root)])}>{t().resources.add}</button></p>
      </div>
    {:else if required || value != null}
      <div class={['fields', { nested: label }]}>
        {#each schemaFields(schema) as { name, ...field } (name)}
          <SchemaField
            {...field}
            {root}
            {problem}
            {scope}
            {rules}
            label={translate(t().fields, name)}
            path="{path}.{name}"
            value={fields[name]}
            onchange={(next) => onchange({ ...fields, [name]: next })}
          />
        {/each}
      </div>
    {/if}
  </fieldset>
{:else}
  <div class={{ invalid }}>
    <label for={id}>{label}</label>
    {#if choices}
      <select {...attributes} bind:value={() => value ?? '', (next) => onchange(next || undefined)}>
        <option value="">{required ? '' : t().resources.default}</option>
        {#each options as option (option)}<option value={option}>{optionLabel(option)}</option>{/each}
      </select>
    {:else if schema.type === 'boolean'}
      <!-- The server chooses the value of a nullable field, so an empty box would not mean "no". -->
      {const isUndecided = $derived(Array.isArray(unresolved.type) && (value ?? schema.default) == null)}
      <input {...attributes} type="checkbox" required={false} indeterminate={isUndecided} bind:checked={() => !!(value ?? schema.default), onchange} />
    {:else if schema.type === 'integer' || schema.type === 'number'}
      {const limits = $derived({ min: rule.min ?? schema.minimum, max: rule.max ?? schema.maximum, step: schema.type === 'number' ? 'any' : 1 })}
      <input {...attributes} {...limits} type="number" bind:value={() => value, (next) => onchange(next ?? undefined)} />
    {:else if schema.format === 'date-time'}
      <input
        {...attributes}
        type="datetime-local"
        value={typeof value === 'string' ? formatDateInput(Date.parse(value)) : ''}
        onchange={({ currentTarget }) => onchange(currentTarget.value ? new Date(currentTarget.value).toISOString() : undefined)}
      />
    {:else if schema.type === 'string'}
      <input {...attributes} autocapitalize="none" spellcheck="false" bind:value={() => value, (next) => onchange(next || undefined)} />
    {:else}
      <YamlInput {attributes} {value} {onchange} />
    {/if}
    {@render hint()}
  </div>
{/if}

<style>
  label[for],
  fieldset > legend {
    margin-bottom: 2px;
    font-weight: 600;
  }
  .invalid > :is(label, legend) {
    color: var(--critical);
  }
  .hint {
    margin-top: 2px;
  }
  .fields {
    display: grid;
    gap: var(--s3);
  }
  .nested {
    margin-top: var(--s2);
    padding-left: var(--s3);
    border-left: 2px solid var(--border);
  }
  .item {
    display: grid;
    grid-template-columns: 1fr auto;
    gap: var(--s2);
    align-items: end;
  }
</style>
