<!-- A rollout's canary against the stable version: the sample of each step, and charts. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { serverText, t } from '../../i18n/index.svelte';
  import { isFinished } from '../../model/operation';
  import { panelsOf } from '../../model/panels';
  import MetricPanels from '../telemetry/MetricPanels.svelte';
  import Prose from '../ui/Prose.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  type Sample = { errors: number; status_classes: number[]; latency_ms: Record<string, number> };
  type Step = { description: string; canary: Sample; stable: Sample; is_passed: boolean; note: string };

  let { operation }: { operation: Operation } = $props();

  const { application = '', steps = [] } = $derived((operation.status.result ?? {}) as { application?: string; steps?: Step[] });
  const panels = $derived(panelsOf.rollout(application));
  const text = $derived(t().delivery);
  const requests = ({ latency_ms }: Sample) => Object.values(latency_ms).reduce((sum, count) => sum + count, 0);
  const classes = ({ status_classes }: Sample) => status_classes.flatMap((count, index) => (count ? `${index + 1}xx: ${count}` : []));
</script>

{#if steps.length > 0}
  <Section title={text.steps}>
    <Table label={text.steps} columns={[text.customers, text.canary, text.stable, text.analysis]} items={steps}>
      {#snippet row({ description, canary, stable, is_passed, note })}
        <td><Prose text={serverText(description)} /></td>
        {#each [canary, stable] as sample, index (index)}
          <td>{[text.sample(sample.errors, requests(sample)), ...classes(sample)].join(' · ')}</td>
        {/each}
        <td>
          {#if is_passed && !note}<StatusLabel tone="ok">{text.passed}</StatusLabel>
          {:else if isFinished(operation)}<StatusLabel tone="critical">{serverText(note) || text.ended}</StatusLabel>
          {:else}<StatusLabel tone="warning">{serverText(note) || text.healthy}</StatusLabel>{/if}
        </td>
      {/snippet}
    </Table>
  </Section>
  <MetricPanels {panels} />
{/if}
