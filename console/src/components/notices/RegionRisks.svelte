<!-- What the loss of each region would stop, and how that would return. -->
<script lang="ts">
  import type { RegionRisk } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';
  import Section from '../ui/Section.svelte';

  const { risks }: { risks: RegionRisk[] } = $props();

  const keyOf = ({ region, subject, cost }: RegionRisk) => `${region} ${subject} ${cost}`;
  const keys = $derived(risks.map(keyOf).filter((key, index, all) => all.indexOf(key) === index));
</script>

{#if risks.length}
  {const text = $derived(t().overview.regionRisks)}
  <Section title={text.title}>
    <table>
      <thead><tr><th>{text.region}</th><th>{text.stops}</th><th>{text.cost}</th></tr></thead>
      <tbody>
        {#each keys as key (key)}
          {const group = $derived(risks.filter((risk) => keyOf(risk) === key))}
          {const first = $derived(group[0]!)}
          <tr>
            <td>{first.region}</td>
            <td class="names">{text.subjects[first.subject]} {group.map(({ name }) => name).join(', ')}</td>
            <td>{text.costs[first.cost]}</td>
          </tr>
        {/each}
      </tbody>
    </table>
  </Section>
{/if}

<style>
  td {
    white-space: normal;
  }
  .names {
    overflow-wrap: anywhere;
  }
</style>
