<!-- Displays a JSON value recursively. Its schema provides the field order, descriptions and links to other resources. -->
<script lang="ts">
  import { discovery } from '../../api/discovery.svelte';
  import type { StandardText } from '../../api/generated';
  import { localize, serverText, t, translate } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import { formatValue, isObject } from '../../model/resource';
  import { pathTo } from '../../model/routes';
  import { type JsonSchema, resolveSchema, selectVariant } from '../../model/schema';
  import { withNames } from '../../model/scope';
  import Prose from '../ui/Prose.svelte';
  import SchemaValue from './SchemaValue.svelte';

  interface Props {
    value: unknown;
    schema?: JsonSchema | undefined;
    root: JsonSchema;
    /** The names of the enclosing fields, such as `status.conditions.reason`. */
    path?: string;
  }

  /** The fields in which the server explains a state. All other text is data, and is shown as it is. */
  const EXPLANATION = /^status\b.*\.(reason|message|\w*error|pending\..*)$/;

  let { value, schema: unresolved = {}, root, path = '' }: Props = $props();

  const schema = $derived(selectVariant(resolveSchema(unresolved, root), value));
  const entrySchema = $derived(typeof schema.additionalProperties === 'object' ? schema.additionalProperties : undefined);
  const plural = $derived(discovery.kinds.find(({ kind }) => kind === schema.references)?.plural);
</script>

{#if formatValue(value) === ''}
  –
{:else if Array.isArray(value)}
  <ul class={value.some(isObject) ? 'objects' : 'toolbar'}>
    {#each value as item, index (index)}<li><SchemaValue value={item} schema={schema.items} {root} {path} /></li>{/each}
  </ul>
{:else if isObject(value) && Object.keys(value).sort().join() === 'en,zh'}
  <Prose text={localize(value as StandardText)} />
{:else if isObject(value)}
  <dl>
    {#each new Set([...(schema.required ?? []), ...Object.keys(value)]) as name (name)}
      {const field = $derived(schema.properties?.[name])}
      <dt class="muted" title={serverText(field?.description)}>{field ? translate(t().fields, name) : name}</dt>
      <dd><SchemaValue value={value[name]} schema={field ?? entrySchema} {root} path="{path}.{name}" /></dd>
    {/each}
  </dl>
{:else if plural}
  <a href={pathTo(plural, String(value))}>{withNames(String(value))}</a>
{:else if schema.format === 'date-time'}
  {formatTime(String(value))}
{:else if schema.enum || schema.type === 'boolean' || path === 'status.conditions.type'}
  {translate(t().values, String(value))}
{:else if EXPLANATION.test(path)}
  <Prose text={serverText(String(value))} />
{:else if String(value).includes('\n')}
  <pre translate="no">{value}</pre>
{:else}
  <span translate="no">{value}</span>
{/if}

<style>
  dl {
    display: grid;
    grid-template-columns: min(25%, 170px) minmax(0, 1fr);
    gap: 6px var(--s3);
    overflow-wrap: anywhere;
  }
  pre {
    margin: 0;
  }

  .objects > li + li {
    margin-top: var(--s2);
    padding-top: var(--s2);
    border-top: 1px solid var(--border);
  }
</style>
