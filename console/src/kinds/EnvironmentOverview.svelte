<!-- Overview tab of an environment: everything in it, with health, metrics, logs, cost and members. -->
<script lang="ts">
  import { CLOUD_POLL_MS, pollCosts } from '../api/cloud';
  import { discovery } from '../api/discovery.svelte';
  import type { CostReport, Environment } from '../api/generated';
  import { live } from '../api/live.svelte';
  import { isPermitted } from '../api/permissions.svelte';
  import { Query } from '../api/request.svelte';
  import { listAcrossKinds } from '../api/resources';
  import MemberTable from '../components/access/MemberTable.svelte';
  import CostChart from '../components/cloud/CostChart.svelte';
  import CostLines from '../components/cloud/CostLines.svelte';
  import UsageTiles from '../components/cloud/UsageTiles.svelte';
  import Attention from '../components/notices/Attention.svelte';
  import RecentOperations from '../components/operations/RecentOperations.svelte';
  import MetricPanels from '../components/telemetry/MetricPanels.svelte';
  import RecentLogs from '../components/telemetry/RecentLogs.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Section from '../components/ui/Section.svelte';
  import { t, translate } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import { affectsApplication } from '../model/operation';
  import { panelsOf } from '../model/panels';
  import type { Resource } from '../model/resource';
  import { queryString } from '../model/routes';
  import { idOf, pathOf } from '../model/scope';
  import { HISTORY_KINDS } from '../model/search';
  import { provisionNotices } from '../model/workload-notices';
  import ResourceTable from './ResourceTable.svelte';

  let { resource }: { resource: Resource } = $props();

  const contents = new Query<Resource[]>();
  const costs = new Query<CostReport>();

  const scope = $derived(pathOf(resource.metadata));
  const tenant = $derived(scope.split('/')[0]!);
  const expiresAt = $derived((resource as Environment).spec.expires_at);
  const readsCosts = $derived(isPermitted('billing.read', scope));
  const plurals = $derived(
    discovery.readableKinds.flatMap(({ plural, level }) => (level === 'environment' && !HISTORY_KINDS.includes(plural) ? plural : [])),
  );
  const applications = $derived(contents.value?.flatMap(({ kind, metadata }) => (kind === 'Application' ? idOf(metadata) : [])) ?? []);
  const operations = $derived(
    live.operations.filter(
      (operation) => operation.metadata.scope === scope || applications.some((id) => affectsApplication(operation, live.applications[id])),
    ),
  );

  $effect(() => contents.poll(CLOUD_POLL_MS, () => listAcrossKinds(plurals, scope)));
  $effect(() => (readsCosts ? pollCosts(costs, scope) : undefined));
</script>

<ErrorMessage problem={contents.problem ?? costs.problem} />
{#if expiresAt}<p class="subtitle">{t().tokens.expires(formatTime(expiresAt))}</p>{/if}
<Attention {scope} extra={provisionNotices(contents.value ?? [])} />
<UsageTiles definition={resource as Environment} report={costs.value} />
<Section title={t().cloud.contents}>
  {#snippet aside()}
    <span class="toolbar">
      {#each ['backups', 'diskbackups'] as plural (plural)}<a href="/{plural}{queryString({ scope })}">{translate(t().nav, plural)}</a>{/each}
    </span>
  {/snippet}
  {#if contents.value?.length === 0}
    <p class="empty">{t().cloud.emptyEnvironment} <code>dujiang app deploy --scope {scope}</code></p>
  {:else if contents.value}
    <ResourceTable label={t().cloud.contents} resources={contents.value} />
  {:else if !contents.problem}
    <Loading />
  {/if}
</Section>
{#if applications.length > 0}
  <MetricPanels panels={panelsOf.environment(applications)} />
  <RecentLogs {scope} />
{/if}
{#if costs.value}
  <Section title={t().billing.daily}><CostChart report={costs.value} /></Section>
  <Section title={t().billing.breakdown}><CostLines label={t().billing.breakdown} costs={costs.value} /></Section>
{/if}
{#if isPermitted('members.read', tenant)}<MemberTable {tenant} {scope} />{/if}
<RecentOperations {operations} />
