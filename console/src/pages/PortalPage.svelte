<!-- The tenant portal: quota, costs, environments, machines, catalog and invoices of one tenant, project or environment. -->
<script lang="ts">
  import { CLOUD_POLL_MS, listKinds } from '../api/cloud';
  import { discovery } from '../api/discovery.svelte';
  import type { CostReport } from '../api/generated';
  import { get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import { session } from '../api/session.svelte';
  import CatalogTable from '../components/cloud/CatalogTable.svelte';
  import CostChart from '../components/cloud/CostChart.svelte';
  import EnvironmentDialog from '../components/cloud/EnvironmentDialog.svelte';
  import MachineDialog from '../components/cloud/MachineDialog.svelte';
  import UsageBar from '../components/cloud/UsageBar.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { healthOf } from '../kinds/health';
  import { compareAmounts, formatAmount, formatMoney } from '../model/billing';
  import { DIMENSIONS } from '../model/cloud';
  import { formatTime } from '../model/format';
  import type { Resource } from '../model/resource';
  import { pathTo, queryString } from '../model/routes';
  import { idOf, isWithin, outermost, pathOf } from '../model/scope';
  import { navigate, route, withQuery } from '../router.svelte';

  const SLOW_POLL_MS = 30_000;
  const COSTS_TIMEOUT_MS = 20_000;
  const MAX_ROWS = 12;

  const fetchOwned = () => listKinds('tenants', 'projects', 'environments', 'machines');
  const fetchCatalog = () => listKinds('zones', 'flavors', 'images', 'templates', 'invoices');
  const owned = new Query<Awaited<ReturnType<typeof fetchOwned>>>();
  const catalog = new Query<Awaited<ReturnType<typeof fetchCatalog>>>();
  const costs = new Query<CostReport>();

  // A user whose role is limited to a project or environment cannot read its tenant.
  const scopes = $derived(owned.value ? [...owned.value.tenants, ...owned.value.projects, ...owned.value.environments] : []);
  const choices = $derived(outermost(scopes.map(({ metadata }) => pathOf(metadata))));
  const name = $derived(choices.find((choice) => choice === route.query.get('scope')) ?? choices[0] ?? '');
  const scope = $derived(scopes.find(({ metadata }) => pathOf(metadata) === name));
  const budget = $derived(scope && 'budget' in scope.spec ? scope.spec.budget : undefined);
  const readsCosts = $derived(session.can('billing.read'));
  const query = $derived(queryString({ scope: name }));
  const fields = $derived(t().fields);

  const inScope = <T extends Resource>(items: T[]) => items.filter(({ metadata }) => isWithin(pathOf(metadata), name));

  $effect(() => owned.poll(CLOUD_POLL_MS, fetchOwned));
  $effect(() => catalog.poll(SLOW_POLL_MS, fetchCatalog));
  $effect(() => (name && readsCosts ? costs.poll(SLOW_POLL_MS, () => get(`/v1/billing/costs${query}`, COSTS_TIMEOUT_MS)) : undefined));
</script>

{#if owned.value && catalog.value && scope}
  {@const { zones, flavors, images, templates, invoices } = catalog.value}
  {@const projects = inScope(owned.value.projects)}
  {@const environments = inScope(owned.value.environments)}
  {@const usable = environments.filter(({ metadata }) => !metadata.deleted_at)}
  {@const report = costs.value}
  <div class="page-header">
    <div>
      <h1>{('display' in scope.spec && scope.spec.display) || name}</h1>
      <p class="muted">{t().nav.portal} · {name}</p>
    </div>
    <div class="toolbar">
      {#if choices.length > 1}
        <select aria-label={fields.tenant} bind:value={() => name, (scope) => navigate(withQuery({ scope }))}>
          {#each choices as choice (choice)}<option>{choice}</option>{/each}
        </select>
      {/if}
      <ActionButton
        label={t().cloud.createEnvironment}
        permission={discovery.can('resources.write', 'environments')}
        blocked={projects.length === 0 && t().cloud.noProject}
      >
        {#snippet dialog(onclose)}<EnvironmentDialog {projects} {zones} {templates} {onclose} />{/snippet}
      </ActionButton>
      <ActionButton
        primary
        label={t().cloud.createMachine}
        permission={discovery.can('resources.write', 'machines')}
        blocked={usable.length === 0 && t().cloud.noEnvironment}
      >
        {#snippet dialog(onclose)}<MachineDialog environments={usable} {zones} {flavors} {images} {onclose} />{/snippet}
      </ActionButton>
    </div>
  </div>
  <ErrorMessage problem={owned.problem ?? catalog.problem ?? costs.problem} />
  <dl>
    {#each [...DIMENSIONS, 'machines', 'databases'] as const as dimension (dimension)}
      {@const limit = scope.spec.quota?.[dimension] ?? undefined}
      {#if dimension !== 'databases' || limit !== undefined}
        <div>
          <dt class="small muted">{t().cloud.quotaOf(fields[dimension])}</dt>
          <dd><UsageBar used={scope.status.used[dimension] ?? 0} {limit} /></dd>
        </div>
      {/if}
    {/each}
    {#if report}
      <div class="cost">
        <dt class="small muted">{t().billing[budget ? 'againstBudget' : 'monthToDate']}</dt>
        <dd>
          <UsageBar
            used={Number(report.total)}
            limit={budget ? Number(budget) : undefined}
            text={budget
              ? `${formatAmount(report.total)} / ${formatMoney(budget, report.currency)}`
              : formatMoney(report.total, report.currency)}
          />
        </dd>
      </div>
    {/if}
  </dl>
  {#if report && budget && compareAmounts(report.total, budget) > 0}
    <p class="more" role="alert"><StatusLabel tone="critical">{t().billing.exceeded}</StatusLabel></p>
  {/if}
  <div class="columns">
    {#if report}
      <Section title={t().billing.daily}><CostChart {report} /></Section>
      <Section title={t().billing.byEnvironment}>
        {#snippet aside()}<a href="/v1/billing/export{query}" download="{name}-focus.csv">{t().billing.download}</a>{/snippet}
        <Table
          label={t().billing.byEnvironment}
          columns={[fields.scope, { numeric: t().billing.monthToDate }]}
          items={Object.entries(report.scopes).sort(([, a], [, b]) => compareAmounts(b, a))}
        >
          {#snippet row([scope, amount])}
            <td>{scope}</td>
            <td class="number">{formatMoney(amount, report.currency)}</td>
          {/snippet}
        </Table>
      </Section>
    {/if}
    <Section title={t().nav.machines}>
      {#snippet aside()}<a href="/machines">{t().viewAll}</a>{/snippet}
      <Table
        label={t().nav.machines}
        columns={[fields.name, fields.status, fields.flavor, fields.address]}
        items={inScope(owned.value.machines).slice(0, MAX_ROWS)}
      >
        {#snippet row(resource)}
          {@const health = healthOf({ resource })}
          <th class="nowrap"><a href={pathTo('machines', idOf(resource.metadata))}>{pathOf(resource.metadata)}</a></th>
          <td class="nowrap"
            >{#if health}<StatusLabel tone={health.tone}>{health.text}</StatusLabel>{/if}</td
          >
          <td>{resource.spec.flavor}</td>
          <td>{resource.status.address ?? '–'}</td>
        {/snippet}
      </Table>
    </Section>
    <Section title={t().nav.environments}>
      {#snippet aside()}<a href="/environments">{t().viewAll}</a>{/snippet}
      <Table label={t().nav.environments} columns={[fields.name, fields.zone, fields.status]} items={environments.slice(0, MAX_ROWS)}>
        {#snippet row({ metadata, spec })}
          <th class="nowrap"><a href={pathTo('environments', idOf(metadata))}>{pathOf(metadata)}</a></th>
          <td class="nowrap">{spec.zone}</td>
          <td>
            <StatusLabel tone={metadata.deleted_at || spec.expires_at ? 'warning' : 'ok'}>
              {metadata.deleted_at
                ? t().values.deleted
                : spec.expires_at
                  ? t().tokens.expires(formatTime(spec.expires_at))
                  : t().cloud.active}
            </StatusLabel>
          </td>
        {/snippet}
      </Table>
    </Section>
    <Section title={t().nav.catalog}><CatalogTable {zones} {flavors} /></Section>
    <Section title={t().nav.invoices}>
      {#snippet aside()}<a href="/invoices">{t().viewAll}</a>{/snippet}
      <Table
        label={t().nav.invoices}
        columns={[fields.month, { numeric: fields.total }]}
        items={inScope(invoices).reverse().slice(0, MAX_ROWS)}
      >
        {#snippet row({ metadata, spec })}
          <th><a href={pathTo('invoices', idOf(metadata))}>{spec.month}</a></th>
          <td class="number">{formatMoney(spec.total, spec.currency)}</td>
        {/snippet}
      </Table>
    </Section>
  </div>
{:else}
  <h1>{t().nav.portal}</h1>
  <ErrorMessage problem={owned.problem ?? catalog.problem} />
  {#if owned.value && !scope}
    <p class="empty">{t().cloud.noTenants}</p>
  {:else if !owned.problem && !catalog.problem}
    <Loading />
  {/if}
{/if}

<style>
  .toolbar > select {
    width: auto;
  }
  dl {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s3) var(--s5);
  }
  dl > div {
    flex: 1 130px;
  }
  dl > .cost {
    flex: 2 240px;
  }
  dd {
    font-size: var(--large);
    font-weight: 600;
  }
  @media (width >= 1200px) {
    .columns {
      display: grid;
      grid-template-columns: minmax(0, 2fr) minmax(0, 1fr);
      gap: 0 var(--s6);
    }
  }
</style>
