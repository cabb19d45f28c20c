<!-- The traffic that flow rules allow between zones and between environments, and a check of one connection. -->
<script lang="ts">
  import { CLOUD_POLL_MS, type Lists, listKinds } from '../api/cloud';
  import type { FlowVerdict } from '../api/generated';
  import { get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import { session } from '../api/session.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import NumberInput from '../components/ui/NumberInput.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import { activeRules, endOf, rulesBetween } from '../model/cloud';
  import { pathTo, queryString } from '../model/routes';
  import { idOf, pathOf } from '../model/scope';

  const MAX_ENVIRONMENTS = 20;

  const query = new Query<Lists<'zones' | 'environments' | 'flowrules' | 'machines'>>();
  const verdict = new Query<FlowVerdict>();
  const form = $state({ from: '', to: '', protocol: 'tcp', port: 443 });
  const id = $props.id();
  let filter = $state('');

  const { zones = [], environments = [], flowrules = [], machines = [] } = $derived(query.value ?? ({} as Partial<NonNullable<typeof query.value>>));
  const rules = $derived(activeRules(flowrules, environments, !session.isTenantUser));
  const names = $derived(environments.filter(({ metadata }) => !metadata.deleted_at).map(({ metadata }) => pathOf(metadata)).sort());
  const matching = $derived(names.filter((name) => name.includes(filter.trim())));

  $effect(() => query.poll(CLOUD_POLL_MS, () => listKinds('zones', 'environments', 'flowrules', 'machines')));

  function check(event: SubmitEvent) {
    event.preventDefault();
    verdict.reset();
    void verdict.load(() => get(`/v1/flows/check${queryString({ ...form, port: String(form.port) })}`));
  }
</script>

{#snippet matrix(level: 'zones' | 'environments', destinations: string[], sources = destinations)}
  <div class="matrix">
    <Table label={t().nav[level]} columns={[t().flows.axes, ...destinations]} items={[...new Set(sources)]}>
      {#snippet row(from)}
        <th class="nowrap" scope="row">{from}</th>
        {#each destinations as to (to)}
          {const allowing = $derived(rulesBetween(rules, level, from, to))}
          {const internal = $derived(level === 'environments' && from === to)}
          <td class={['nowrap', { allowed: internal || allowing.length > 0 }]}>
            {#each internal ? [] : allowing as { metadata, spec } (idOf(metadata))}
              <p>
                <a href={pathTo('flowrules', idOf(metadata))} title="{spec.from} → {spec.to}: {spec.reason}">
                  {spec.protocol?.toUpperCase()}
                  {spec.ports.join(', ')}
                </a>
              </p>
            {:else}
              <span class={{ muted: !internal }}>{t().flows[internal ? 'allowed' : from === to ? 'withinEnvironment' : 'denied']}</span>
            {/each}
          </td>
        {/each}
      {/snippet}
    </Table>
  </div>
{/snippet}

<h1>{t().nav.flows}</h1>
<p class="subtitle">{t().flows.description}</p>
<ErrorMessage problem={query.problem} />
{#if query.value}
  {const shown = $derived(matching.slice(0, MAX_ENVIRONMENTS))}
  {const sources = $derived(rules.filter((rule) => shown.includes(endOf(rule, 'to'))).map((rule) => endOf(rule, 'from')))}
  <Section title={t().flows.checkTitle}>
    <form class="inline-form" onsubmit={check} oninput={() => verdict.reset()}>
      {#each ['from', 'to'] as const as end (end)}
        <label class="wide">{t().fields[end]} <input required list={id} autocapitalize="none" bind:value={form[end]} /></label>
      {/each}
      <datalist {id}
        >{#each [...machines.map(({ metadata }) => pathOf(metadata)), ...names] as name (name)}<option value={name}></option>{/each}</datalist
      >
      <label>
        {t().fields.protocol}
        <select bind:value={form.protocol}><option value="tcp">TCP</option><option value="udp">UDP</option></select>
      </label>
      <label>{t().fields.port} <NumberInput required min={1} max={65535} bind:value={form.port} /></label>
      <button class="primary" disabled={verdict.busy}>{t().flows.check}</button>
    </form>
    <div class="more" role="status">
      <ErrorMessage problem={verdict.problem} />
      {#if verdict.value}
        {const { allowed, reason, enforced, addresses } = $derived(verdict.value)}
        <p><StatusLabel tone={allowed ? 'ok' : 'critical'}>{t().flows[allowed ? 'allowed' : 'denied']}</StatusLabel></p>
        <p><Prose text={serverText(reason)} /></p>
        {#if addresses?.length}<p>{t().flows.connectTo} <code>{addresses.join(',')}</code></p>{/if}
        <StatusLabel tone={enforced ? 'ok' : 'warning'}>{t().flows[enforced ? 'enforced' : 'notEnforced']}</StatusLabel>
      {/if}
    </div>
  </Section>
  <Section title={t().nav.zones}
    >{@render matrix(
      'zones',
      zones.map(({ metadata }) => metadata.name),
    )}</Section
  >
  <Section title={t().nav.environments}>
    <input class="filter" type="search" aria-label={t().filter} placeholder={t().filter} bind:value={filter} />
    {@render matrix('environments', shown, [...shown, ...sources])}
    {#if shown.length < matching.length}<p class="empty">{t().flows.truncated(shown.length, matching.length)}</p>{/if}
  </Section>
{:else if !query.problem}
  <Loading />
{/if}

<style>
  .matrix :global(:is(td, th + th)) {
    padding-inline: var(--s2);
  }
  .matrix :global(thead th) {
    white-space: normal;
  }
  .allowed {
    background: var(--accent-soft);
  }
  .inline-form .wide {
    width: 240px;
  }
</style>
