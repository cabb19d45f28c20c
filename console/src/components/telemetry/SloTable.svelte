<!-- An application's service level objectives and error budgets, by unit. -->
<script lang="ts">
  import { Query } from '../../api/request.svelte';
  import { SCRAPE_INTERVAL_MS, instantQuery } from '../../api/telemetry';
  import { formatMetric, t } from '../../i18n/index.svelte';
  import { formatPercent } from '../../model/format';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import { SLO_ERROR_QUERY, type SloStatus, evaluateSlos, sloTargetQuery } from '../../model/slo';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';
  import TelemetryError from './TelemetryError.svelte';

  let { application }: { application: string } = $props();

  /** A smaller remaining budget is shown as a warning. */
  const LOW_BUDGET = 0.25;

  const slos = new Query<SloStatus[]>();
  const text = $derived(t().slo);
  const fetchSlos = async () => evaluateSlos(await instantQuery(sloTargetQuery(application)), await instantQuery(SLO_ERROR_QUERY));

  $effect(() => slos.poll(SCRAPE_INTERVAL_MS, fetchSlos));
</script>

<Section title={text.title}>
  {#if slos.problem}
    <TelemetryError problem={slos.problem} signal="metrics" />
  {:else if slos.value}
    <Table label={text.title} columns={[t().fields.unit, text.target, { numeric: text.actual }, text.budget]} items={slos.value}>
      {#snippet row({ unit, threshold, target, actual, budget })}
        <th class="nowrap"><a href={pathTo('units', unit)}>{withNames(unit)}</a></th>
        <td>
          {threshold === null
            ? text.availability(formatPercent(target))
            : text.latency(formatPercent(target), formatMetric(threshold, 'seconds'))}
        </td>
        <td class="number">{actual === null ? '–' : formatPercent(actual)}</td>
        <td>
          {#if budget === null}–
          {:else if budget <= 0}<StatusLabel tone="critical">{text.exhausted}</StatusLabel>
          {:else}<StatusLabel tone={budget < LOW_BUDGET ? 'warning' : 'ok'}>{formatMetric(budget, 'ratio')}</StatusLabel>{/if}
        </td>
      {/snippet}
    </Table>
  {/if}
</Section>
