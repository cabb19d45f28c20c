<!-- Overview tab of a service class: what a failure loses, the variables of applications, and the parameters. -->
<script lang="ts">
  import type { ServiceClass } from '../api/generated';
  import CreateButton from '../components/resources/CreateButton.svelte';
  import Section from '../components/ui/Section.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const { loss, members, parameters = {} } = $derived((resource as ServiceClass).spec);
  const { fields, catalog: text } = $derived(t());
</script>

{#snippet table(label: string, columns: string[], items: string[][])}
  <Section title={label}>
    <Table {label} {columns} {items}>
      {#snippet row([key, ...cells])}
        <th class="nowrap">{key}</th>
        {#each cells as cell, index (index)}<td translate="no">{cell || '–'}</td>{/each}
      {/snippet}
    </Table>
  </Section>
{/snippet}

<div class="toolbar"><CreateButton primary plural="services" scope="" template={() => ({ spec: { class: resource.metadata.name } })} /></div>
{@render table(text.loss, [text.failure, fields.loss], [[fields.data_center, loss.data_center], [fields.region, loss.region]])}
{@render table(fields.env, [fields.name, fields.value], Object.entries(members.bindings ?? {}))}
{@render table(text.parameters, [fields.name, t().resources.default, fields.description], Object.entries(parameters).map(([name, parameter]) => [name, parameter.default, parameter.description]))}
