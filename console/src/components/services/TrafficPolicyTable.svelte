<!-- The traffic policies of an application, or only one policy, with breaker states and request counts. -->
<script lang="ts">
  import { discovery } from '../../api/discovery.svelte';
  import type { TrafficPolicy, TrafficPolicySpec } from '../../api/generated';
  import { Query } from '../../api/request.svelte';
  import { listResources } from '../../api/resources';
  import { session } from '../../api/session.svelte';
  import { SCRAPE_INTERVAL_MS, type Warned, instantQuery } from '../../api/telemetry';
  import { formatMetric, formatRate, t } from '../../i18n/index.svelte';
  import { ANONYMOUS_CALLER } from '../../model/calls';
  import type { Vector } from '../../model/prometheus';
  import { pathTo } from '../../model/routes';
  import { idOf } from '../../model/scope';
  import { POLICY_OUTCOMES, observePolicy, policiesQuery } from '../../model/traffic-policies';
  import CreateButton from '../resources/CreateButton.svelte';
  import TelemetryError from '../telemetry/TelemetryError.svelte';
  import TelemetryWarnings from '../telemetry/TelemetryWarnings.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Loading from '../ui/Loading.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  let { application, scope = '', only }: { application: string; scope?: string; only?: TrafficPolicy } = $props();

  const PLURAL = 'trafficpolicies';

  const policies = new Query<TrafficPolicy[]>();
  const metrics = new Query<Warned<Vector>>();
  const isReadable = $derived(discovery.can('resources.read', PLURAL));
  const shown = $derived(only ? [only] : (policies.value?.filter(({ spec }) => spec.application === application) ?? []));
  const readsMetrics = $derived(shown.length > 0 && session.can('metrics.read'));
  const observed = $derived(metrics.problem ? null : metrics.value);
  const { fields, nav, services, trafficPolicies: text } = $derived(t());
  const counts = $derived(POLICY_OUTCOMES.map((outcome) => ({ numeric: text.outcomes[outcome] })));

  function limitsOf(spec: TrafficPolicySpec) {
    const limits = [
      spec.requests_per_second && formatRate(spec.requests_per_second),
      spec.concurrent_requests && text.concurrent(spec.concurrent_requests),
      spec.timeout_ms && text.timeout(spec.timeout_ms),
      spec.circuit_breaker && text.failures(spec.circuit_breaker.failure_percent),
    ];
    return limits.filter(Boolean);
  }

  const fetchPolicies = async () => (await listResources(PLURAL, scope)) as TrafficPolicy[];

  $effect(() => (isReadable && !only ? policies.poll(SCRAPE_INTERVAL_MS, fetchPolicies) : undefined));
  $effect(() => (readsMetrics ? metrics.poll(SCRAPE_INTERVAL_MS, () => instantQuery(policiesQuery(application))) : undefined));
</script>

{#if isReadable}
  <Section title={only ? fields.status : nav.trafficpolicies}>
    {#snippet aside()}
      {#if !only}<div class="toolbar"><CreateButton plural={PLURAL} {scope} template={() => ({ metadata: { name: '', scope }, spec: { application } })} /></div>{/if}
    {/snippet}
    <ErrorMessage problem={policies.problem} />
    {#if shown.length > 0}
      <TelemetryError problem={metrics.problem} signal="metrics" />
      <TelemetryWarnings warnings={observed?.warnings} />
      <Table label={nav.trafficpolicies} columns={[fields.name, fields.caller, fields.prefix, text.limits, fields.circuit_breaker, ...counts]} items={shown}>
        {#snippet row({ metadata, spec })}
          {const { requests, open, closed } = $derived(observePolicy(metadata.name, observed?.result ?? []))}
          <th class="nowrap"><a href={pathTo(PLURAL, idOf(metadata))}>{metadata.name}</a></th>
          <td>{spec.caller === ANONYMOUS_CALLER ? services.anonymous : (spec.caller ?? text.allCallers)}</td>
          <td><code>{spec.prefix ?? '/'}</code></td>
          <td class="nowrap">{#each limitsOf(spec) as limit (limit)}<div>{limit}</div>{/each}</td>
          <td>
            {#if !spec.circuit_breaker}–
            {:else if open.length > 0}<StatusLabel tone="critical">{text.open(open.join(', '))}</StatusLabel>
            {:else if closed.length > 0}<StatusLabel tone="ok">{text.closed(closed.length)}</StatusLabel>
            {:else}<span class="muted">{t().instances.states.unknown}</span>{/if}
          </td>
          {#each POLICY_OUTCOMES as outcome (outcome)}<td class="number">{formatMetric(requests[outcome], 'number')}</td>{/each}
        {/snippet}
      </Table>
      <p class="note muted">{text.counting}</p>
    {:else if policies.value}
      <p class="empty">{text.none}</p>
    {:else if !policies.problem}
      <Loading />
    {/if}
  </Section>
{/if}

<style>
  .note {
    margin-top: var(--s3);
  }
</style>
