<!-- A scope's cost against its budget, and its usage against its quota. -->
<script lang="ts">
  import type { CostReport, Environment, Project, Tenant } from '../../api/generated';
  import { t, translate } from '../../i18n/index.svelte';
  import { formatAmount, formatMoney } from '../../model/billing';
  import { DIMENSIONS } from '../../model/cloud';
  import UsageBar from './UsageBar.svelte';

  let { definition, report }: { definition: Tenant | Project | Environment; report: CostReport | null } = $props();

  type Amounts = Record<string, number | null | undefined>;

  const quota = $derived<Amounts>(definition.spec.quota ?? {});
  const used = $derived<Amounts>(definition.status.used);
  const budget = $derived(definition.kind === 'Tenant' ? definition.spec.budget : undefined);
</script>

<dl>
  {#if report}
    {const { total, currency } = $derived(report)}
    <div class="card cost">
      <dt class="muted">{t().billing[budget ? 'againstBudget' : 'monthToDate']}</dt>
      <dd>
        <UsageBar
          used={Number(total)}
          limit={budget ? Number(budget) : undefined}
          text={budget ? `${formatAmount(total)} / ${formatMoney(budget, currency)}` : formatMoney(total, currency)}
        />
      </dd>
    </div>
  {/if}
  {#each new Set([...DIMENSIONS, 'machines', ...Object.keys(quota)]) as dimension (dimension)}
    {const limit = $derived(quota[dimension])}
    <div class="card">
      <dt class="muted">{translate(t().fields, dimension)}</dt>
      <!-- Without a quota of its own it is not unlimited, because those of the scopes around it apply. -->
      <dd>{#if limit == null}{used[dimension] ?? 0}{:else}<UsageBar used={used[dimension] ?? 0} {limit} />{/if}</dd>
    </div>
  {/each}
</dl>

<style>
  dl {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(150px, 1fr));
    gap: var(--s3);
  }
  .card {
    padding-block: var(--s3);
  }
  .cost {
    grid-column: span 2;
  }
  dd {
    margin-top: 2px;
    font-size: 18px;
    font-weight: 600;
  }
</style>
