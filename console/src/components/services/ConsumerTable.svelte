<!-- The subscribers and observed callers of an application, or of one of its APIs. -->
<script lang="ts">
  import { listKinds } from '../../api/cloud';
  import { discovery } from '../../api/discovery.svelte';
  import type { Subscription } from '../../api/generated';
  import { Query } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { instantQuery } from '../../api/telemetry';
  import { formatMetric, formatRate, t } from '../../i18n/index.svelte';
  import { type Calls, RATE_WINDOW_MS, callsQuery, errorRatio, listConsumers, requestRate, subscriptionsTo, toCalls } from '../../model/calls';
  import { pathTo } from '../../model/routes';
  import { idOf, labelOf, withNames } from '../../model/scope';
  import TelemetryError from '../telemetry/TelemetryError.svelte';
  import TelemetryWarnings from '../telemetry/TelemetryWarnings.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Loading from '../ui/Loading.svelte';
  import Section from '../ui/Section.svelte';
  import Table from '../ui/Table.svelte';
  import CallerLink from './CallerLink.svelte';

  let { application, api = '' }: { application: string; api?: string } = $props();

  const POLL_MS = 30_000;
  const DAY_MS = 24 * 3_600_000;

  const subscriptions = new Query<Subscription[]>();
  const traffic = new Query<{ recent: Calls[]; day: Calls[]; warnings: string[] }>();
  const readsSubscriptions = $derived(discovery.can('resources.read', 'subscriptions'));
  const readsMetrics = $derived(session.can('metrics.read'));
  const observed = $derived(traffic.problem ? null : traffic.value);
  const consumers = $derived(listConsumers(subscriptions.value ?? [], observed?.day ?? []));
  const { fields, services: text } = $derived(t());
  const numeric = $derived([text.limit, fields.rate, t().panels.errors, text.dailyRequests].map((numeric) => ({ numeric })));

  async function fetchSubscriptions() {
    const { apis, subscriptions } = await listKinds('apis', 'subscriptions');
    const shown = apis.filter(({ metadata, spec }) => (api ? idOf(metadata) === api : spec.application === application));
    return subscriptionsTo(shown, subscriptions);
  }

  async function fetchTraffic() {
    const fetchCalls = (windowMs: number) => instantQuery(callsQuery(api ? { api } : { service: application }, windowMs));
    const recent = await fetchCalls(RATE_WINDOW_MS);
    const day = await fetchCalls(DAY_MS);
    return { recent: toCalls(recent), day: toCalls(day), warnings: day.warnings };
  }

  $effect(() => (readsSubscriptions ? subscriptions.poll(POLL_MS, fetchSubscriptions) : undefined));
  $effect(() => (readsMetrics ? traffic.poll(POLL_MS, fetchTraffic) : undefined));
</script>

{#if readsSubscriptions || readsMetrics}
  <Section title={text.consumers}>
    {#snippet aside()}<span class="muted">{t().last(RATE_WINDOW_MS)}</span>{/snippet}
    <ErrorMessage problem={subscriptions.problem} />
    <TelemetryError problem={traffic.problem} signal="metrics" />
    {#if consumers.length > 0}
      <TelemetryWarnings warnings={observed?.warnings} onlyPast={!api} />
      <Table label={text.consumers} columns={[text.caller, fields.api, text.subscription, ...numeric]} items={consumers}>
        {#snippet row({ caller, api, subscription })}
          {const matches = $derived((calls: Calls) => calls.caller === caller && calls.api === api)}
          {const recent = $derived(observed?.recent.find(matches))}
          {const metadata = $derived(subscription?.metadata)}
          <th class="nowrap"><CallerLink name={caller} /></th>
          <td class="nowrap">{#if api}<a href={pathTo('apis', api)}>{withNames(api)}</a>{:else}–{/if}</td>
          <td>{#if metadata}<a href={pathTo('subscriptions', idOf(metadata))}>{labelOf(metadata)}</a>{:else}–{/if}</td>
          <td class="number">{formatRate(subscription?.spec.requests_per_second)}</td>
          <td class="number">{observed ? formatRate(recent ? requestRate(recent) : 0) : '–'}</td>
          <td class="number">{formatMetric(recent && errorRatio(recent), 'ratio')}</td>
          <td class="number">{formatMetric(observed && Math.round(observed.day.find(matches)?.requests ?? 0), 'number')}</td>
        {/snippet}
      </Table>
    {:else if (subscriptions.busy && !subscriptions.value) || (traffic.busy && !traffic.value)}
      <Loading />
    {:else if !subscriptions.problem && !traffic.problem}
      <p class="empty">{t().empty}</p>
    {/if}
  </Section>
{/if}
