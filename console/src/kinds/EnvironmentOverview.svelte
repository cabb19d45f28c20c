<!-- Overview tab of an environment: what runs in it, its cost, its members and its logs. -->
<script lang="ts">
  import { CLOUD_POLL_MS } from '../api/cloud';
  import type { CostReport } from '../api/generated';
  import { get } from '../api/http';
  import { live } from '../api/live.svelte';
  import { Query } from '../api/request.svelte';
  import { listResources } from '../api/resources';
  import { session } from '../api/session.svelte';
  import MemberTable from '../components/access/MemberTable.svelte';
  import RecentLogs from '../components/telemetry/RecentLogs.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t, translate } from '../i18n/index.svelte';
  import { formatMoney } from '../model/billing';
  import type { Resource } from '../model/resource';
  import { pathTo, queryString } from '../model/routes';
  import { administeredTenants, idOf, pathOf } from '../model/scope';
  import { applicationHealth, healthOf, unitHealth } from './health';

  let { resource }: { resource: Resource } = $props();

  const COSTS_POLL_MS = 30_000;
  const COSTS_TIMEOUT_MS = 20_000;
  const PLURALS = ['applications', 'units', 'machines', 'volumes'];

  const scope = $derived(pathOf(resource.metadata));
  const tenant = $derived(scope.split('/')[0]!);
  const readsCosts = $derived(session.can('billing.read'));
  const readsMembers = $derived(session.can('users.read') || administeredTenants(session.current?.roles ?? []).includes(tenant));
  const contents = new Query<{ plural: string; resource: Resource }[]>();
  const costs = new Query<CostReport>();

  const fetchKind = async (plural: string) => (await listResources(plural, scope)).map((resource) => ({ plural, resource }));
  const fetchCosts = () => get<CostReport>(`/v1/billing/costs${queryString({ scope })}`, COSTS_TIMEOUT_MS);

  $effect(() => contents.poll(CLOUD_POLL_MS, async () => (await Promise.all(PLURALS.map(fetchKind))).flat()));
  $effect(() => (readsCosts ? costs.poll(COSTS_POLL_MS, fetchCosts) : undefined));

  function observedHealth(plural: string, id: string) {
    if (plural === 'applications') return applicationHealth(id);
    const view = plural === 'units' ? live.status?.units[id] : undefined;
    return view && unitHealth(view);
  }
</script>

<ErrorMessage problem={contents.problem ?? costs.problem} />
{#if costs.value}<Properties items={[[t().billing.monthToDate, formatMoney(costs.value.total, costs.value.currency)]]} />{/if}
<Section title={t().cloud.contents}>
  {#if contents.value}
    <Table label={t().cloud.contents} columns={[t().fields.name, t().fields.type, t().fields.status]} items={contents.value}>
      {#snippet row({ plural, resource })}
        {@const id = idOf(resource.metadata)}
        {@const health = healthOf({ resource, health: observedHealth(plural, id) })}
        <th class="nowrap"><a href={pathTo(plural, id)}>{resource.metadata.name}</a></th>
        <td>{translate(t().cloud.contentKinds, plural)}</td>
        <td>{#if health}<StatusLabel tone={health.tone}>{health.text}</StatusLabel>{:else}–{/if}</td>
      {/snippet}
    </Table>
  {:else if !contents.problem}
    <Loading />
  {/if}
</Section>
{#if readsMembers}<MemberTable {tenant} {scope} />{/if}
<RecentLogs {scope} />
