<!-- The lines of an invoice or of the current month: quantity, unit, price and amount, with any adjustments and the total. -->
<script lang="ts">
  import type { InvoiceSpec } from '../../api/generated';
  import { costLabel, t } from '../../i18n/index.svelte';
  import { formatAmount, formatMoney } from '../../model/billing';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import Table from '../ui/Table.svelte';

  let { label, costs }: { label: string; costs: Pick<InvoiceSpec, 'currency' | 'total'> & Partial<Pick<InvoiceSpec, 'lines' | 'adjustments'>> } = $props();

  const { lines = [], total, currency } = $derived(costs);
  const { fields, billing: text } = $derived(t());
  const adjustments = $derived(Object.entries(costs.adjustments ?? {}).map(([name, adjustment]) => ({ name, ...adjustment })));
  const columns = $derived([text.item, fields.meter, fields.price_list, { numeric: fields.quantity }, text.unit, { numeric: fields.price }, { numeric: fields.amount }]);
</script>

<Table {label} {columns} items={[...lines, ...adjustments, null]}>
  {#snippet row(item)}
    {#if !item}
      <th colspan={columns.length - 1}>{fields.total} <span class="narrow">{formatMoney(total, currency)}</span></th>
      <th class="number">{formatMoney(total, currency)}</th>
    {:else}
      {#if 'meter' in item}
        <td class="nowrap">{costLabel(item.scope)}</td>
        <td class="nowrap">{text.meters[item.meter]}</td>
        <td class="nowrap"><a href={pathTo('pricelists', item.price_list)}>{item.price_list}</a></td>
        <td class="number">{formatAmount(item.quantity, 4)}</td>
        <td class="nowrap">{text.units[item.meter]}</td>
        <td class="number">{item.price}</td>
      {:else}
        <td colspan={columns.length - 1}><a href={pathTo('adjustments', item.name)}>{withNames(item.name)}</a> {item.reason}</td>
      {/if}
      <td class="number">{formatAmount(item.amount)}</td>
    {/if}
  {/snippet}
</Table>

<style>
  /* On a phone, the column of the amounts is out of view until the user scrolls. */
  @media (width >= 800px) {
    .narrow {
      display: none;
    }
  }
</style>
