<!-- An application: where it runs, how requests find their unit, and how many of it there are. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { applicationNames, instances } from '../model/application';
  import { figure } from '../model/format';
  import { pathTo } from '../model/page';
  import { panelsOf } from '../model/panels';
  import { happenings, newestFirst, unitOf } from '../model/operation';
  import Action from '../parts/Action.svelte';
  import Happenings from '../parts/Happenings.svelte';
  import Instances from '../parts/Instances.svelte';
  import LatestLogs from '../parts/LatestLogs.svelte';
  import Mark from '../parts/Mark.svelte';
  import Objectives from '../parts/Objectives.svelte';
  import Panels from '../parts/Panels.svelte';
  import Section from '../parts/Section.svelte';
  import Waiting from '../parts/Waiting.svelte';
  import { t } from '../text/text.svelte';
  import AppToken from './AppToken.svelte';
  import Scale from './Scale.svelte';

  let { name }: { name: string } = $props();

  /** Of all its units together: the rest is on their own pages. */
  const EVENTS = 10;
  /** Longer lists have a page of their own. */
  const UNITS = 24;

  let issuing = $state(false);
  let scaling = $state(false);
  const record = $derived(live.applications[name]);
  const known = $derived(live.status !== null && applicationNames(live.status, live.applications).includes(name));
  const own = $derived(live.status ? instances(live.status, live.applications).filter(({ application }) => application === name) : []);
  const ready = $derived(own.filter(({ state }) => state === 'ready').length);
  const units = $derived(Object.values(live.status?.units ?? {}).filter(({ unit }) => unit.spec.application === name));
  const events = $derived(
    newestFirst(live.operations).filter(({ spec }) => units.some(({ unit }) => unit.name === unitOf(spec.work))),
  );
</script>

{#if live.status && known}
  <div class="head">
    <div>
      <h1>{name}</h1>
      <p><Mark tone={ready === own.length ? 'good' : ready > 0 ? 'busy' : 'bad'}>{t().applications.ready(ready, own.length)}</Mark></p>
    </div>
    {#if record}
      <div class="orders">
        {#if !record.spec.auth}
          <Action action="app-tokens.issue" onclick={() => (issuing = true)}>{t().applications.token.open}</Action>
        {/if}
        <Action action="resources.write" onclick={() => (scaling = true)}>{t().applications.scale.ask}</Action>
      </div>
    {/if}
  </div>

  {#if record}
    {@const { program, args, port, instances, dns, auth } = record.spec}
    <dl class="facts">
      <div><dt>{t().applications.program}</dt><dd><code>{[program, ...args].join(' ')}</code></dd></div>
      <div><dt>{t().applications.each}</dt><dd>{instances}</dd></div>
      <div><dt>{t().applications.port}</dt><dd>{port}</dd></div>
      <div><dt>{t().applications.token.issuer}</dt><dd>{auth?.issuer ?? t().applications.token.platform}</dd></div>
      {#if dns}
        <div>
          <dt>{t().applications.names}</dt>
          <dd>{dns.names.map((host) => (host === '@' ? dns.zone : `${host}.${dns.zone}`)).join(', ')}</dd>
        </div>
      {/if}
    </dl>
  {/if}

  <Section title={t().applications.instances}><Instances items={own} /></Section>
  <Panels panels={panelsOf.application(name)} />
  <Objectives application={name} />
  {#if units.length > 0}
    <Section title={t().units.title}>
      <ul>
        {#each units.slice(0, UNITS) as { unit } (unit.name)}
          {@const rate = live.traffic.ofUnit(unit.name)}
          <li>
            <a href={pathTo.unit(unit.name)}>{unit.name}</a>
            <span class="muted">{unit.status.home}{rate ? `, ${t().perSecond(figure(rate.answered))}` : ''}</span>
          </li>
        {/each}
        {#if units.length > UNITS}<li><a href="/units">{t().overview.more(units.length - UNITS)}</a></li>{/if}
      </ul>
    </Section>
  {/if}
  {#if record}
    <Section title={t().applications.routes}>
      <table>
        <thead><tr><th>{t().applications.prefix}</th><th>{t().applications.key}</th></tr></thead>
        <tbody>
          {#each record.spec.routes as { prefix, key } (prefix)}
            <tr>
              <th><code>{prefix}</code></th>
              <td>
                {#if key.in === 'header'}{t().applications.keys.header(key.name ?? '')}
                {:else}{t().applications.keys[key.in === 'segment' ? (key.form ?? 'hash') : 'none']}{/if}
              </td>
            </tr>
          {/each}
        </tbody>
      </table>
    </Section>
  {/if}
  {#if events.length > 0}
    <Section title={t().units.history}><Happenings items={happenings(events, []).slice(0, EVENTS)} /></Section>
  {/if}
  <LatestLogs query="process={name}" />
  {#if issuing}<AppToken {name} onclose={() => (issuing = false)} />{/if}
  {#if scaling && record}<Scale {record} onclose={() => (scaling = false)} />{/if}
{:else if live.status}
  <h1>{name}</h1>
  <p class="empty">{t().applications.unknown} <a href="/applications">{t().applications.title}</a></p>
{:else}
  <Waiting />
{/if}

<style>
  ul {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s2) var(--s6);
  }

  table {
    width: auto;
  }
</style>
