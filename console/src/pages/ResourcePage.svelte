<!-- Shows a resource of any kind as details, history or YAML, with its pending requests, edit, delete and the workflows that target it. -->
<script lang="ts">
  import type { KindInfo, ProvisionStatus } from '../api/generated';
  import { apiPath, get } from '../api/http';
  import { live } from '../api/live.svelte';
  import { isPermitted, setActionScope } from '../api/permissions.svelte';
  import { Query } from '../api/request.svelte';
  import { scopes } from '../api/scopes.svelte';
  import AuditTable from '../components/audit/AuditTable.svelte';
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import ApprovalQueue from '../components/operations/ApprovalQueue.svelte';
  import RelatedOperations from '../components/operations/RelatedOperations.svelte';
  import StartOperationButton from '../components/operations/StartOperationButton.svelte';
  import DeleteDialog from '../components/resources/DeleteDialog.svelte';
  import EditButton from '../components/resources/EditButton.svelte';
  import SchemaValue from '../components/schema/SchemaValue.svelte';
  import YamlLibrary from '../components/schema/YamlLibrary.svelte';
  import { pageTitle } from '../components/shell/menu';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import { DOCUMENT_EXTENSIONS, KIND_EXTENSIONS, RESOURCE_POLL_MS, cellsOf } from '../kinds';
  import { healthOf } from '../kinds/health';
  import { RESTORABLE, provisionCause } from '../model/cloud';
  import { affects } from '../model/operation';
  import { type Resource, partsOf } from '../model/resource';
  import { pathTo } from '../model/routes';
  import type { JsonSchema } from '../model/schema';
  import { idOf, innerScope, levelOf, lineage, withNames } from '../model/scope';
  import { route, withQuery } from '../router.svelte';

  /** `name` is the id. */
  let { kind, name }: { kind: KindInfo; name: string } = $props();

  const plural = $derived(kind.plural);
  const extension = $derived(KIND_EXTENSIONS[plural]);
  const { Actions, Overview, hasSummary } = $derived(DOCUMENT_EXTENSIONS[plural] ?? {});
  const query = new Query<Resource>();
  const schema = new Query<JsonSchema>();

  $effect(() => (extension ? undefined : query.poll(RESOURCE_POLL_MS, () => get(apiPath(plural, name)))));
  $effect(() => void schema.load(() => get(apiPath('schemas', plural))));

  const row = $derived.by(() => {
    if (extension) return live.status && extension.names(live.status).includes(name) ? extension.row(live.status, name) : null;
    return query.value && query.problem?.status !== 404 ? { resource: query.value } : null;
  });
  const resource = $derived(row?.resource);
  const health = $derived(row && healthOf(row));
  const cause = $derived(provisionCause(resource?.status as ProvisionStatus | undefined));
  /** The platform derives a service's application, and refuses to change or delete that application alone. */
  const belongsToService = $derived(plural === 'applications' && !!live.applications[name]?.spec.service_generation);
  const tabs = $derived.by(() => {
    const contents = {
      overview: extension ?? Overview,
      configuration: resource && !belongsToService && extension?.Configuration,
      details: resource,
      history: resource && isPermitted('audit.read', innerScope(resource)),
      yaml: resource,
    };
    return (Object.keys(contents) as (keyof typeof contents)[]).filter((tab) => contents[tab]);
  });
  const activeTab = $derived(tabs.find((tab) => tab === route.query.get('tab')) ?? tabs[0]);
  const operations = $derived(live.operations.filter((operation) => partsOf(plural).some((part) => affects(operation, part, name))));
  /** The notices of a scope include its pending requests. */
  const showsNotices = $derived(activeTab === 'overview' && ['environments', 'projects'].includes(plural));
  const zone = $derived(resource && scopes.zoneOf(innerScope(resource)));

  setActionScope(() => resource && innerScope(resource));
</script>

<p class="breadcrumbs muted">
  {#each lineage(resource?.metadata.scope ?? '') as path (path)}
    {const metadata = $derived(scopes.definitions.get(path)?.metadata)}
    <a href={metadata && pathTo(`${levelOf(path)}s`, idOf(metadata))}>{path.split('/').at(-1)}</a> <span aria-hidden="true">/</span>
  {/each}
  <a href={pathTo(plural)}>{pageTitle(plural)}</a>
</p>
<div class="page-header">
  <div class="title">
    <h1>{withNames(name)}</h1>
    {#if zone}<span class="tag">{zone.metadata.name}</span>{/if}
    {#if health}<StatusLabel tone={health.tone}>{health.text}</StatusLabel>{/if}
  </div>
  <div class="toolbar">
    {#if belongsToService}
      <a href={pathTo('services', name)}>{t().catalog.managedBy(withNames(name))}</a>
    {:else if row}
      {#if extension}<extension.Actions {name} />{/if}
      <StartOperationButton target={{ kind: kind.kind, name }} />
    {/if}
    {#if resource && !belongsToService}
      {#if resource.metadata.deleted_at && RESTORABLE.includes(plural)}
        <WorkflowButton type="undelete" params={{ kind: plural, object: name }} subject={name} permission="workloads.restore" />
      {:else if Actions}
        <Actions {resource} />
      {/if}
      {#if kind.writable}
        {#if !resource.metadata.deleted_at}
          <EditButton label={t().resources.edit} {plural} {resource} onsaved={(saved) => query.load(async () => saved)} />
        {/if}
        <ActionButton label={t().resources.delete} permission={isPermitted('resources.delete', resource.metadata.scope ?? '', plural)}>
          {#snippet dialog(onclose)}<DeleteDialog {kind} {resource} {onclose} />{/snippet}
        </ActionButton>
      {/if}
    {/if}
  </div>
</div>
{#if cause}<p class="subtitle"><Prose text={withNames(serverText(cause))} /></p>{/if}
<ErrorMessage problem={query.problem} />
{#if !showsNotices}<ApprovalQueue {operations} />{/if}
{#if row}
  <div class="tabs">
    {#each tabs as tab (tab)}<a href={withQuery({ tab })} aria-current={tab === activeTab}>{t().resources.tabs[tab]}</a>{/each}
  </div>
  {#if activeTab === 'overview' && extension}
    <Properties items={cellsOf(kind, row)} />
    <extension.Overview {name} />
  {:else if activeTab === 'overview' && Overview && resource}
    {#if !hasSummary}<Properties items={cellsOf(kind, row)} />{/if}
    <Overview {resource} />
  {:else if activeTab === 'configuration' && extension?.Configuration}
    <extension.Configuration {name} />
  {:else if activeTab === 'history'}
    <AuditTable filter={{ object: partsOf(plural).map((part) => `${part}/${name}`).join() }} />
  {:else if activeTab === 'yaml'}
    <YamlLibrary>
      {#snippet children({ stringify })}<pre class="card">{stringify(resource)}</pre>{/snippet}
    </YamlLibrary>
  {:else}
    {#each ['spec', 'status', 'metadata'] as const as part (part)}
      <Section title={t().fields[part]}>
        <SchemaValue path={part} value={resource?.[part]} schema={schema.value?.properties?.[part]} root={schema.value ?? {}} />
      </Section>
    {/each}
    <RelatedOperations {plural} names={[name]} />
  {/if}
{:else if extension && live.status}
  <p class="empty">{t().notFound}</p>
{:else if !query.problem}
  <Loading />
{/if}

<style>
  .breadcrumbs,
  .title {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s1) var(--s3);
    align-items: center;
  }
  .breadcrumbs {
    gap: var(--s2);
    margin: calc(-1 * var(--s2)) 0 var(--s2);
  }
  .breadcrumbs a:not([href]:hover) {
    color: inherit;
    text-decoration: none;
  }
</style>
