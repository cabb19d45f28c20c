<!-- Overview tab of an API: its publication, consumers, other versions and OpenAPI document. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import { type Lists, listKinds } from '../api/cloud';
  import type { Api, ApiSpec } from '../api/generated';
  import { Query } from '../api/request.svelte';
  import ConsumerTable from '../components/services/ConsumerTable.svelte';
  import OpenApiDocument from '../components/services/OpenApiDocument.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import type { Resource } from '../model/resource';
  import { pathTo } from '../model/routes';
  import { idOf, withNames } from '../model/scope';

  let { resource }: { resource: Resource } = $props();

  const { metadata, spec } = $derived(resource as Api);
  const { fields, apis: text } = $derived(t());
  const catalog = new Query<Lists<'apis'>>();
  const others = $derived(
    catalog.value?.apis.filter((other) => other.spec.application === spec.application && other.metadata.name !== metadata.name) ?? [],
  );

  onMount(() => catalog.load(() => listKinds('apis')));
</script>

{#snippet lifecycle({ zone, sunset }: ApiSpec)}
  {#if sunset}<StatusLabel tone="warning">{text.deprecatedUntil(formatTime(sunset))}</StatusLabel>
  {:else if zone}<StatusLabel tone="ok">{text.published(t().values[zone])}</StatusLabel>
  {:else}<span class="muted">{text.unpublished}</span>{/if}
{/snippet}

<p>{@render lifecycle(spec)}</p>
<Properties
  items={[
    [fields.description, spec.description || null],
    [fields.prefixes, spec.prefixes.join(', ')],
    [fields.hostname, spec.hostname],
    [t().services.service, withNames(spec.application), pathTo('applications', spec.application)],
  ]}
/>
<ConsumerTable application={spec.application} api={idOf(metadata)} />
<ErrorMessage problem={catalog.problem} />
{#if others.length > 0}
  <Section title={text.versions}>
    <Table label={text.versions} columns={[fields.name, fields.version, fields.owner, fields.status]} items={others}>
      {#snippet row({ metadata, spec })}
        <th class="nowrap"><a href={pathTo('apis', idOf(metadata))}>{metadata.name}</a></th>
        <td>{spec.version}</td>
        <td>{spec.owner}</td>
        <td>{@render lifecycle(spec)}</td>
      {/snippet}
    </Table>
  </Section>
{/if}
<Section title={fields.openapi}><OpenApiDocument document={spec.openapi} /></Section>
