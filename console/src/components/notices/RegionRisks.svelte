<!-- What the loss of each region would stop, and how that would return. -->
<script lang="ts">
  import type { RegionRisk } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';
  import Section from '../ui/Section.svelte';

  const { risks }: { risks: RegionRisk[] } = $props();

  const groups = $derived.by(() => {
    const byKey = new Map<string, { first: RegionRisk; names: string[] }>();
    for (const risk of risks) {
      const key = `${risk.region} ${risk.subject} ${risk.cost}`;
      const group = byKey.get(key) ?? { first: risk, names: [] };
      byKey.set(key, group);
      if (risk.name) group.names.push(risk.name);
    }
    return [...byKey];
  });
</script>

{#if risks.length}
  {const text = $derived(t().overview.regionRisks)}
  <Section title={text.title}>
    <table>
      <thead><tr><th>{text.region}</th><th>{text.stops}</th><th>{text.cost}</th></tr></thead>
      <tbody>
        {#each groups as [key, { first, names }] (key)}
          <tr>
            <td>{first.region}</td>
            <td class="names">{text.subjects[first.subject]} {names.join(', ')}</td>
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
