<!-- The flavors and images of each zone, with estimated prices. -->
<script lang="ts">
  import { type Lists, getEstimate } from '../../api/cloud';
  import type { Estimate } from '../../api/generated';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import { formatMoney } from '../../model/billing';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Table from '../ui/Table.svelte';

  let { zones, flavors }: Lists<'zones' | 'flavors'> = $props();

  const estimates = new Query<Record<string, Estimate | null>>();
  /** A string, so that polling the same flavors does not reload their prices. */
  const names = $derived(flavors.map(({ metadata }) => metadata.name).join());
  const offers = $derived(
    zones.flatMap((zone) => (zone.spec.flavors ?? []).map((flavor, index) => ({ zone, flavor, first: index === 0 }))),
  );
  const fields = $derived(t().fields);

  const fetchEstimate = async (name: string) => [name, await getEstimate(name)];
  $effect(
    () => void estimates.load(async () => Object.fromEntries(await Promise.all(names.split(',').filter(Boolean).map(fetchEstimate)))),
  );
</script>

<ErrorMessage problem={estimates.problem} />
<Table
  label={t().nav.catalog}
  columns={[fields.zone, fields.images, fields.flavor, { numeric: t().billing.hourly }, { numeric: t().billing.monthly }]}
  items={offers}
>
  {#snippet row({ zone, flavor, first })}
    {const spec = $derived(flavors.find(({ metadata }) => metadata.name === flavor)?.spec)}
    {const price = $derived(estimates.value?.[flavor])}
    {#if first}
      {const rowspan = $derived(zone.spec.flavors?.length)}
      <th {rowspan}
        >{zone.metadata.name}
        {#if zone.spec.approval}<span class="small muted">{fields.approval}</span>{/if}</th
      >
      <td {rowspan}>{zone.spec.images?.join(', ')}</td>
    {/if}
    <td>{flavor} <span class="muted">{spec && t().cloud.size(spec)}</span></td>
    <td class="number">{price ? formatMoney(price.hourly, price.currency, 4) : '–'}</td>
    <td class="number">{price ? formatMoney(price.monthly, price.currency) : '–'}</td>
  {/snippet}
</Table>

<style>
  span {
    font-weight: 400;
    white-space: nowrap;
  }
</style>
