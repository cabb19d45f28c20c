<!-- The calls between applications that the gateways have observed, and the use of databases and topics, as a graph and as a table. -->
<script lang="ts">
  import { Query } from '../api/request.svelte';
  import { SCRAPE_INTERVAL_MS, instantQuery } from '../api/telemetry';
  import CallerLink from '../components/services/CallerLink.svelte';
  import ServiceGraph from '../components/services/ServiceGraph.svelte';
  import TelemetryError from '../components/telemetry/TelemetryError.svelte';
  import TelemetryWarnings from '../components/telemetry/TelemetryWarnings.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Section from '../components/ui/Section.svelte';
  import Table from '../components/ui/Table.svelte';
  import { formatMetric, formatRate, t } from '../i18n/index.svelte';
  import { type Calls, RATE_WINDOW_MS, callsQuery, errorRatio, requestRate, toCalls } from '../model/calls';
  import { DEPENDENCIES_QUERY, toDependencyCalls } from '../model/dependencies';

  const query = new Query<Calls[]>();
  const text = $derived(t().services);
  const columns = $derived([text.caller, text.service, { numeric: t().fields.rate }, { numeric: t().panels.errors }]);

  async function load() {
    const [calls, dependencies] = await Promise.all([
      instantQuery(callsQuery({}, RATE_WINDOW_MS, 'caller, service')),
      instantQuery(DEPENDENCIES_QUERY),
    ]);
    return [...toCalls(calls), ...toDependencyCalls(dependencies)];
  }

  $effect(() => query.poll(SCRAPE_INTERVAL_MS, load));
</script>

<h1>{t().nav.servicemap}</h1>
<p class="subtitle">{t().last(RATE_WINDOW_MS)} · {text.source}</p>
<TelemetryWarnings />
{#if query.problem}
  <TelemetryError problem={query.problem} signal="metrics" />
{:else if !query.value}
  <Loading />
{:else if query.value.length === 0}
  <p class="empty">{text.none}</p>
{:else}
  <ServiceGraph calls={query.value} />
  <Section title={text.calls}>
    <Table label={text.calls} {columns} items={query.value}>
      {#snippet row(calls)}
        <th class="nowrap"><CallerLink name={calls.caller} /></th>
        <td class="nowrap"><CallerLink name={calls.service} /></td>
        <td class="number">{formatRate(requestRate(calls))}</td>
        <td class="number">{formatMetric(errorRatio(calls), 'ratio')}</td>
      {/snippet}
    </Table>
  </Section>
{/if}
