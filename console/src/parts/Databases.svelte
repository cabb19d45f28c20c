<!-- Databases as they and their home report them, a line each. -->
<script lang="ts">
  import { bytes } from '../model/format';
  import { type Database, toneOfDatabase } from '../model/database';
  import { pathTo } from '../model/page';
  import { linkTo, replicaWord } from '../model/unit';
  import { t } from '../text/text.svelte';
  import Mark from './Mark.svelte';
  import Rows from './Rows.svelte';

  /** `within`: what the page is about, and need not be said in every line. */
  let { items, within }: { items: Database[]; within?: 'unit' | 'datacenter' } = $props();
</script>

<!-- svelte-ignore a11y_no_noninteractive_tabindex: what scrolls has to be reached by keyboard -->
<div class="scroll" tabindex="0" role="region" aria-label={t().databases.title}>
  <table aria-rowcount={items.length + 1}>
    <thead>
      <tr>
        {#if within !== 'unit'}<th>{t().unit}</th>{/if}
        {#if within !== 'datacenter'}<th>{t().datacenters.one}</th>{/if}
        <th>{t().units.state}</th>
        <th>{t().replica.copies}</th>
        <th class="number">{t().replica.bytes}</th>
        <th class="number">{t().replica.time}</th>
        <th class="number">{t().replica.transfers}</th>
        <th>{t().replica.position}</th>
        <th>{t().replica.note}</th>
      </tr>
    </thead>
    <Rows {items} key={({ view, dc }) => `${view.unit.name}/${dc}`}>
      {#snippet row(database)}
        {@const { view, dc } = database}
        {@const unit = view.unit.name}
        {@const replica = view.replicas[dc]}
        {@const isHome = dc === view.unit.status.home}
        {@const behind = isHome ? undefined : view.exposure.behind[dc]}
        {#if within !== 'unit'}
          <th class="nowrap"><a href={pathTo.database(unit, dc)}>{unit}</a></th>
        {/if}
        {#if within === 'unit'}
          <th class="nowrap"><a href={pathTo.database(unit, dc)}>{dc}</a></th>
        {:else if within !== 'datacenter'}
          <td class="nowrap">{dc}</td>
        {/if}
        <td class="nowrap"><Mark tone={toneOfDatabase(database)}>{t().replicas[replicaWord(replica)]}</Mark></td>
        <td class="nowrap">{isHome ? '' : t().links[linkTo(view, dc)]}</td>
        <td class="number">{behind ? bytes(behind.bytes) : ''}</td>
        <td class="number">{behind ? t().duration(behind.lag_ms) : ''}</td>
        <td class="number">{behind?.transfers ?? ''}</td>
        <td class="nowrap">
          {#if replica?.report?.position}
            <code>{replica.report.position.timeline}@{replica.report.position.flushed}</code>
          {/if}
        </td>
        <td class="muted" lang="en">{replica?.report?.error ?? replica?.report?.note}</td>
      {/snippet}
    </Rows>
  </table>
</div>
