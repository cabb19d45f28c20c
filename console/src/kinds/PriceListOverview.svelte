<!-- Overview tab of a price list: each meter's price with its unit. -->
<script lang="ts">
  import type { PriceList } from '../api/generated';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { METERS } from '../model/billing';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const { prices, currency } = $derived((resource as PriceList).spec);
  const { fields, billing: text } = $derived(t());
</script>

<Table label={fields.prices} columns={[fields.meter, { numeric: fields.price }, text.unit]} items={METERS.filter((meter) => meter in prices)}>
  {#snippet row(meter)}
    <th>{text.meters[meter]}</th>
    <td class="number">{prices[meter]} {currency}</td>
    <td>{text.units[meter]}</td>
  {/snippet}
</Table>
