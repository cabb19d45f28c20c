<!-- A tenant, project or environment at a glance: what needs attention, usage, workloads, environments, costs and invoices. -->
<script lang="ts">
  import { CLOUD_POLL_MS, pollCosts } from '../api/cloud';
  import type { CostReport, Environment, Invoice, Project, Tenant } from '../api/generated';
  import { live } from '../api/live.svelte';
  import { isPermitted } from '../api/permissions.svelte';
  import { Query } from '../api/request.svelte';
  import { listAcrossKinds, listResources } from '../api/resources';
  import CostChart from '../components/cloud/CostChart.svelte';
  import CostLines from '../components/cloud/CostLines.svelte';
  import UsageTiles from '../components/cloud/UsageTiles.svelte';
  import Attention from '../components/notices/Attention.svelte';
  import RecentOperations from '../components/operations/RecentOperations.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Section from '../components/ui/Section.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { compareAmounts, formatMoney } from '../model/billing';
  import type { Notice } from '../model/notices';
  import type { Resource } from '../model/resource';
  import { pathTo, queryString } from '../model/routes';
  import { idOf, innerScope, isWithin, pathOf } from '../model/scope';
  import { provisionNotices } from '../model/workload-notices';
  import ResourceTable from './ResourceTable.svelte';

  let { definition }: { definition: Tenant | Project | Environment } = $props();

  const MAX_ROWS = 8;
  const MAX_INVOICES = 3;
  const PROVISIONED_KINDS = ['machines', 'volumes', 'networks', 'floatingaddresses', 'loadbalancers'];

  const provisioned = new Query<Resource[]>();
  const invoices = new Query<Resource[]>();
  const costs = new Query<CostReport>();

  const scope = $derived(pathOf(definition.metadata));
  const inScope = <T extends Resource>(resources: T[]) => resources.filter((resource) => isWithin(innerScope(resource), scope));

  const fields = $derived(t().fields);
  const report = $derived(costs.value);
  const readsCosts = $derived(isPermitted('billing.read', scope));
  const machines = $derived(provisioned.value?.filter(({ kind }) => kind === 'Machine'));
  const budgetNotices = $derived.by((): Notice[] => {
    const budget = definition.kind === 'Tenant' && definition.spec.budget;
    const isExceeded = budget && report && compareAmounts(report.total, budget) > 0;
    return isExceeded ? [{ tone: 'warning', subject: { name: 'budget', scope }, detail: '', scope }] : [];
  });

  $effect(() => (scope ? provisioned.poll(CLOUD_POLL_MS, () => listAcrossKinds(PROVISIONED_KINDS, scope)) : undefined));
  $effect(() => void invoices.load(() => listResources('invoices', scope)));
  $effect(() => (readsCosts ? pollCosts(costs, scope) : undefined));
</script>

<ErrorMessage problem={provisioned.problem ?? invoices.problem ?? costs.problem} />
<Attention {scope} extra={[...provisionNotices(provisioned.value ?? []), ...budgetNotices]} />
<UsageTiles {definition} {report} />
<div class="split">
  <Section title={t().nav.workloads}>
    {#if machines}
      {const resources = $derived(inScope([...Object.values(live.applications), ...machines, ...live.units]))}
      <ResourceTable label={t().nav.workloads} {resources} rows={MAX_ROWS} showsScope />
    {:else if !provisioned.problem}
      <Loading />
    {/if}
  </Section>
  <Section title={t().nav.environments}>
    {#snippet aside()}<a href="/environments">{t().viewAll}</a>{/snippet}
    <Table label={t().nav.environments} columns={[fields.name, fields.zone]} items={inScope(Object.values(live.environments)).slice(0, MAX_ROWS)}>
      {#snippet row({ metadata, spec })}
        <th class="path"><a href={pathTo('environments', idOf(metadata))}>{pathOf(metadata)}</a></th>
        <td><span class="tag">{metadata.deleted_at ? t().values.deleted : spec.zone}</span></td>
      {/snippet}
    </Table>
  </Section>
  {#if report}
    <Section title={t().billing.daily}>
      {#snippet aside()}<a href="/v1/billing/export{queryString({ scope })}" download="{scope}-focus.csv">{t().billing.download}</a>{/snippet}
      <CostChart {report} />
    </Section>
    {#if definition.kind === 'Tenant' && invoices.value}
      {const items = $derived((invoices.value as Invoice[]).slice(-MAX_INVOICES).reverse())}
      <Section title={t().nav.invoices}>
        {#snippet aside()}<a href="/invoices">{t().viewAll}</a>{/snippet}
        <Table label={t().nav.invoices} columns={[fields.month, { numeric: fields.total }]} {items}>
          {#snippet row({ metadata, spec })}
            <th><a href={pathTo('invoices', idOf(metadata))}>{spec.month}</a></th>
            <td class="number">{formatMoney(spec.total, spec.currency)}</td>
          {/snippet}
        </Table>
      </Section>
    {/if}
  {/if}
</div>
{#if report}<Section title={t().billing.breakdown}><CostLines label={t().billing.breakdown} costs={report} /></Section>{/if}
<RecentOperations operations={inScope(live.operations)} />

<style>
  .path {
    overflow-wrap: anywhere;
  }</style>
