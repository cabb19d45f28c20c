<!-- Lists the resources of any kind, with the columns from API discovery. -->
<script lang="ts">
  import type { KindInfo } from '../api/generated';
  import { live } from '../api/live.svelte';
  import { Query } from '../api/request.svelte';
  import { ARCHIVED_KINDS, listPeriod, listResources } from '../api/resources';
  import { scopes } from '../api/scopes.svelte';
  import { session } from '../api/session.svelte';
  import DatabaseHealth from '../components/databases/DatabaseHealth.svelte';
  import ArchiveSummary from '../components/resources/ArchiveSummary.svelte';
  import CreateButton from '../components/resources/CreateButton.svelte';
  import { pageTitle } from '../components/shell/menu';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import PeriodInput from '../components/ui/PeriodInput.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { serverText, t, translate } from '../i18n/index.svelte';
  import { KIND_EXTENSIONS, RESOURCE_POLL_MS, type ResourceRow, cellsOf, columnsOf } from '../kinds';
  import { healthOf } from '../kinds/health';
  import { type Resource, formatValue } from '../model/resource';
  import { pathTo } from '../model/routes';
  import { idOf, innerScope, overlaps, withNames } from '../model/scope';

  let { kind }: { kind: KindInfo } = $props();

  const plural = $derived(kind.plural);
  const extension = $derived(KIND_EXTENSIONS[plural]);
  const isScoped = $derived(kind.level !== 'platform');
  const title = $derived(pageTitle(plural));
  const scope = $derived(isScoped ? scopes.selected : '');
  const query = new Query<Resource[]>();
  const isArchived = $derived(ARCHIVED_KINDS.includes(plural));
  let filter = $state('');
  let period = $state('');

  $effect(() => {
    if (extension) return;
    if (!isArchived || !period) return query.poll(RESOURCE_POLL_MS, () => listResources(plural, scope));

    void query.load(() => listPeriod(plural, period, scope));
    return () => query.reset();
  });

  const unscoped = $derived.by(() => {
    const { status } = live;
    if (extension) return status && extension.names(status).map((name) => ({ name, ...extension.row(status, name) }));
    return query.value?.map((resource) => ({ name: idOf(resource.metadata), resource }));
  });

  /** A pipeline or an invoice belongs to a scope around the selected one. */
  const rows = $derived(unscoped?.filter(({ resource }) => !resource || overlaps(innerScope(resource), scope)));

  function matches(row: ResourceRow & { name: string }): boolean {
    const values = [withNames(row.name), row.resource?.metadata.scope, row.resource?.metadata.labels, healthOf(row)?.text, cellsOf(kind, row).map(([, text]) => text)];
    return formatValue(values).toLowerCase().includes(filter.trim().toLowerCase());
  }
</script>

<div class="page-header">
  <div>
    <h1>{title}</h1>
    {#if !extension}
      <p class="muted"><Prose text={serverText(kind.description)} /></p>
    {:else if rows}
      <p class="muted">{t().resources.healthy(rows.filter((row) => healthOf(row)?.tone === 'ok').length, rows.length)}</p>
    {/if}
  </div>
  {#if isArchived}<PeriodInput bind:value={period} />{/if}
  {#if kind.writable && rows}
    <div class="toolbar">
      {#if plural === 'serviceclasses'}<CreateButton primary plural="services" scope={scopes.selected} />{/if}
      <CreateButton primary={plural !== 'serviceclasses'} {plural} {scope} template={extension?.template} />
    </div>
  {/if}
</div>
<ErrorMessage problem={query.problem} />
{#if rows}
  {const hasStatus = $derived(rows.some(healthOf))}
  {const columns = $derived(['name', ...(isScoped ? ['scope'] : []), ...(hasStatus ? ['status'] : []), ...columnsOf(kind)].map((field) => translate(t().fields, field)))}
  <input class="filter" type="search" aria-label={t().filter} placeholder={t().filter} bind:value={filter} />
  <Table label={title} {columns} items={filter ? rows.filter(matches) : rows} key={({ name }) => name}>
    {#snippet row(item)}
      {const health = $derived(healthOf(item))}
      <th class="nowrap"><a href={pathTo(plural, item.name)}>{withNames(item.name)}</a></th>
      {#if isScoped}<td class="scope muted">{item.resource?.metadata.scope ?? '–'}</td>{/if}
      {#if hasStatus}
        <td class="nowrap">
          {#if health}<StatusLabel tone={health.tone}>{health.text}</StatusLabel>{:else}–{/if}
        </td>
      {/if}
      {#each cellsOf(kind, item) as [heading, text] (heading)}<td>{text}</td>{/each}
    {/snippet}
  </Table>
{:else if !query.problem}
  <Loading />
{/if}
{#if plural === 'units' && session.isTenantUser}<DatabaseHealth />{/if}
{#if plural === 'backuprepositories' && session.can('controllers.read')}<ArchiveSummary />{/if}

<style>
  td {
    word-break: keep-all;
  }
  .scope {
    min-width: 6em;
    overflow-wrap: anywhere;
  }
</style>
