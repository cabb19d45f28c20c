<!-- Resources of any kinds with their health, the unhealthy ones first. -->
<script lang="ts">
  import { discovery } from '../api/discovery.svelte';
  import { pageTitle } from '../components/shell/menu';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t, translate } from '../i18n/index.svelte';
  import { type Resource, formatValue, resolvePointer } from '../model/resource';
  import { pathTo } from '../model/routes';
  import { idOf, withNames } from '../model/scope';
  import { kindRank } from '../model/search';
  import { healthOf, observedHealth } from './health';

  let { label, resources, rows, showsScope = false }: { label: string; resources: Resource[]; rows?: number; showsScope?: boolean } = $props();

  const TONES = ['critical', 'warning', 'ok'];
  /** The fields that tell resources apart at a glance, in whichever kind has them. */
  const SUMMARY_FIELDS = {
    release: '/spec/release/name',
    home: '/status/home',
    flavor: '/spec/flavor',
    address: '/status/address',
    external_address: '/status/external_address',
    subnet: '/status/subnet',
    size_gib: '/spec/size_gib',
    from: '/spec/from',
    ports: '/spec/ports',
  };

  const fields = $derived(t().fields);
  const columns = $derived([fields.name, fields.type, fields.status, showsScope ? fields.environment : t().home.summary]);
  const items = $derived(
    resources
      .map((resource) => ({ resource, health: healthOf({ resource, health: observedHealth(resource) }) }))
      .sort((a, b) => TONES.indexOf(a.health?.tone ?? 'ok') - TONES.indexOf(b.health?.tone ?? 'ok') || kindRank(a.resource) - kindRank(b.resource)),
  );

  function summaryOf(resource: Resource): string {
    const parts = Object.entries(SUMMARY_FIELDS).flatMap(([field, pointer]) => {
      const value = formatValue(resolvePointer(resource, pointer));
      return value ? `${translate(fields, field)} ${withNames(value)}` : [];
    });
    return parts.join(' · ');
  }
</script>

<Table {label} {columns} items={items.slice(0, rows)} key={({ resource }) => `${resource.kind}/${idOf(resource.metadata)}`}>
  {#snippet row({ resource, health })}
    {const plural = $derived(discovery.find(resource.kind)?.plural)}
    <th class="nowrap"><a href={plural && pathTo(plural, idOf(resource.metadata))}>{resource.metadata.name}</a></th>
    <td><span class="tag">{pageTitle(plural ?? '')}</span></td>
    <td>{#if health}<StatusLabel tone={health.tone}>{health.text}</StatusLabel>{:else}–{/if}</td>
    <td class="muted">{showsScope ? resource.metadata.scope : summaryOf(resource)}</td>
  {/snippet}
</Table>
{#if rows && items.length > rows}<p class="more muted">{t().home.truncated(rows, items.length)}</p>{/if}

<style>
  td.muted {
    overflow-wrap: anywhere;
  }
</style>
