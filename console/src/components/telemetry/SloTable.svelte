<!-- An application's service level objectives and error budgets, by unit. -->
<script lang="ts">
  import { Query } from '../../api/request.svelte';
  import { SCRAPE_INTERVAL_MS, type Warned, instantQuery } from '../../api/telemetry';
  import { formatMetric, t } from '../../i18n/index.svelte';
  import { formatPercent } from '../../model/format';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import { SLO_ERROR_QUERY, SLO_WORST_GATEWAY_QUERY, type SloStatus, evaluateSlos, sloTargetQuery } from '../../model/slo';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';
  import TelemetryError from './TelemetryError.svelte';
  import TelemetryWarnings from './TelemetryWarnings.svelte';

  let { application }: { application: string } = $props();

  /** A smaller remaining budget is shown as a warning. */
  const LOW_BUDGET = 0.25;

  const slos = new Query<Warned<{ statuses: SloStatus[] }>>();
  const text = $derived(t().slo);
  const columns = $derived([t().fields.unit, text.target, { numeric: text.actual }, text.worstGateway, text.budget]);

  async function fetchSlos() {
    const targets = await instantQuery(sloTargetQuery(application));
    const errors = await instantQuery(SLO_ERROR_QUERY);
    const worst = await instantQuery(SLO_WORST_GATEWAY_QUERY);
    return { statuses: evaluateSlos(targets, errors, worst), warnings: errors.warnings };
  }

  $effect(() => slos.poll(SCRAPE_INTERVAL_MS, fetchSlos));
</script>

<Section title={text.title}>
  {#if slos.problem}
    <TelemetryError problem={slos.problem} signal="metrics" />
  {:else if slos.value}
    <TelemetryWarnings warnings={slos.value.warnings} onlyPast />
    <Table label={text.title} {columns} items={slos.value.statuses}>
      {#snippet row({ unit, threshold, target, actual, worstGateways, budget })}
        <th class="nowrap"><a href={pathTo('units', unit)}>{withNames(unit)}</a></th>
        <td>
          {threshold === null
            ? text.availability(formatPercent(target))
            : text.latency(formatPercent(target), formatMetric(threshold, 'seconds'))}
        </td>
        <td class="number">{actual === null ? '–' : formatPercent(actual)}</td>
        <td>
          {#each worstGateways as gateway, index (index)}
            {const result = $derived(text.gatewayResult(formatPercent(gateway.actual), gateway.host))}
            <div>
              {#if gateway.actual < target}<StatusLabel tone="warning">{result}</StatusLabel>{:else}{result}{/if}
              {#if !gateway.isVerified}<span class="muted">{text.unverified}</span>{/if}
            </div>
          {:else}–{/each}
        </td>
        <td>
          {#if budget === null}–
          {:else if budget <= 0}<StatusLabel tone="critical">{text.exhausted}</StatusLabel>
          {:else}<StatusLabel tone={budget < LOW_BUDGET ? 'warning' : 'ok'}>{formatMetric(budget, 'ratio')}</StatusLabel>{/if}
        </td>
      {/snippet}
    </Table>
  {/if}
</Section>
