<!-- Renders a form control for a JSON Schema, recursively. Only unions are edited as YAML. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { discovery } from '../../api/discovery.svelte';
  import type { ErrorDetails } from '../../api/http';
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { listAcrossKinds } from '../../api/resources';
  import { serverText, t, translate } from '../../i18n/index.svelte';
  import { type FieldRules, timeLimits } from '../../model/forms';
  import { type Resource, isObject } from '../../model/resource';
  import { type JsonSchema, initialValue, resolveSchema, schemaFields } from '../../model/schema';
  import { idOf, innerScope, isWithin, labelOf, pathOf } from '../../model/scope';
  import { readDecimal } from '../../model/typed';
  import NumberInput from '../ui/NumberInput.svelte';
  import ParsedInput from '../ui/ParsedInput.svelte';
  import Prose from '../ui/Prose.svelte';
  import TimeInput from '../ui/TimeInput.svelte';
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
  const text = $derived(typeof value === 'string' ? value : undefined);
  const invalid = $derived(problem?.errors?.some(({ field }) => field === path) ?? false);
  const attributes = $derived({ id, required, 'aria-invalid': invalid, 'aria-describedby': `${id}-hint` });

  // A reference offers the existing resources. If they cannot be listed, it is a text field.
  const referenced = new Query<Map<string, string>>();
  const plural = $derived(discovery.kinds.find(({ kind }) => kind === element.references)?.plural);
  const rule = $derived(rules[path.replace(/\[\d+\]$/, '')] ?? {});
  const picks = $derived((rule.picks ?? (plural ? [plural] : [])).filter((other) => discovery.can('resources.read', other)).join());
  const isReference = $derived(picks !== '');
  /** The schema of a map's values. */
  const entry = $derived(isObject(schema.additionalProperties) ? resolveSchema(schema.additionalProperties, root) : undefined);

  /** The label of each value. */
  async function fetchChoices() {
    const resources = await listAcrossKinds(picks.split(','), rule.anyScope ? '' : scope);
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
  const existing = $derived([...(referenced.value?.keys() ?? [])]);
  const choices = $derived(element.enum ?? rule.options ?? (isReference && !rule.open && !referenced.problem ? existing : null));
  // An input would drop the line breaks. The control does not change while the user types.
  const isMultiline = untrack(() => rule.multiline ?? (typeof value === 'string' && value.includes('\n')));
  const options = $derived([...new Set([...(choices ?? []), ...[value ?? []].flat().map(String)])]);
  const optionLabel = (option: string) => (element.enum ? translate(t().values, option) : (referenced.value?.get(option) ?? option));
  const toggle = (option: string) => onchange(items.includes(option) ? items.filter((item) => item !== option) : [...items, option]);
</script>

{#snippet hint()}
  <p id="{id}-hint" class="hint small muted"><Prose text={serverText(schema.description)} /></p>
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
      {const isText = $derived(entry.type === 'string' && !entry.format)}
      <MapInput value={fields} keys={schema.propertyNames?.enum} masked={!!rule.masked} blank={isText ? '' : initialValue(entry, root)} field={isText ? undefined : entryField} {onchange} />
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
            {#if !rule.nonEmpty || items.length > 1}<button type="button" onclick={() => replace()}>{t().resources.remove}</button>{/if}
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
      {const limits = $derived({ min: rule.min ?? schema.minimum, max: rule.max ?? schema.maximum })}
      <NumberInput {...attributes} {...limits} allowsFraction={schema.type === 'number'} bind:value={() => value as number | undefined, onchange} />
    {:else if schema.format === 'decimal'}
      <ParsedInput {...attributes} read={readDecimal} format={String} objection={(amount) => !amount && t().inputs.amount} bind:value={() => text, onchange} />
    {:else if schema.format === 'date-time'}
      <TimeInput {...attributes} {...timeLimits(rule, live.now)} bind:value={() => text, onchange} />
    {:else if schema.type === 'string' && isMultiline}
      <textarea {...attributes} rows="8" spellcheck="false" bind:value={() => text, (next) => onchange(next || undefined)}></textarea>
    {:else if schema.type === 'string'}
      <input {...attributes} list={rule.open && `${id}-list`} autocapitalize="none" spellcheck="false" bind:value={() => text, (next) => onchange(next || undefined)} />
      {#if rule.open}<datalist id="{id}-list">{#each existing as option (option)}<option value={option}></option>{/each}</datalist>{/if}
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
  textarea {
    display: block;
    font: var(--small) / var(--line) var(--mono);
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
