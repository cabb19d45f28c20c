<!-- A unit's database in one data center. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { addressOf, databasesOf, toneOfDatabase } from '../model/database';
  import { bytes } from '../model/format';
  import { happenings, isOver, newestFirst, unitOf } from '../model/operation';
  import { pathTo } from '../model/page';
  import { panelsOf } from '../model/panels';
  import { linkTo, replicaWord } from '../model/unit';
  import Action from '../parts/Action.svelte';
  import Databases from '../parts/Databases.svelte';
  import Happenings from '../parts/Happenings.svelte';
  import Inside from '../parts/Inside.svelte';
  import LatestLogs from '../parts/LatestLogs.svelte';
  import Mark from '../parts/Mark.svelte';
  import Panels from '../parts/Panels.svelte';
  import Section from '../parts/Section.svelte';
  import Waiting from '../parts/Waiting.svelte';
  import { t } from '../text/text.svelte';
  import Move from './Move.svelte';
  import Rebuild from './Rebuild.svelte';

  let { unit, dc }: { unit: string; dc: string } = $props();

  let moving = $state(false);
  let rebuilding = $state(false);
  const view = $derived(live.status?.units[unit]);
  const replica = $derived(view?.replicas[dc]);
  const address = $derived(view && addressOf(view, live.datacenters[dc]?.spec.network));
  const operations = $derived(newestFirst(live.operations).filter(({ spec }) => unitOf(spec.work) === unit));
  const atWork = $derived(operations.some((operation) => !isOver(operation)));
</script>

{#if live.status && view && replica}
  {@const { home } = view.unit.status}
  {@const behind = dc === home ? undefined : view.exposure.behind[dc]}
  {@const health = replica.known ? replica.report?.health : undefined}
  {@const version = live.status.agents[dc]?.versions?.['postgresql']}
  <div class="head">
    <div>
      <h1>{t().databases.of(unit, dc)}</h1>
      <p><Mark tone={toneOfDatabase({ view, dc })}>{t().replicas[replicaWord(replica)]}</Mark></p>
      <p class="muted">{dc === home ? t().databases.primary : t().databases.replica(home)}</p>
      {#if replica.report?.note}<p class="muted" lang="en">{replica.report.note}</p>{/if}
      {#if replica.report?.error}<p lang="en"><Mark tone="bad">{replica.report.error}</Mark></p>{/if}
    </div>
    {#if dc !== home}
      <div class="orders">
        <Action action="operations.create" hindrance={atWork ? t().move.atWork : undefined} onclick={() => (moving = true)}>
          {t().databases.moveHere}
        </Action>
        <Action action="units.rebuild" onclick={() => (rebuilding = true)}>{t().rebuild.open}</Action>
      </div>
    {/if}
  </div>

  <dl class="facts">
    <div><dt>{t().unit}</dt><dd><a href={pathTo.unit(unit)}>{unit}</a></dd></div>
    <div><dt>{t().datacenters.one}</dt><dd><a href={pathTo.datacenter(dc)}>{dc}</a></dd></div>
    {#if address}<div><dt>{t().databases.address}</dt><dd><code>{address}</code></dd></div>{/if}
    {#if version}<div><dt>PostgreSQL</dt><dd>{version}</dd></div>{/if}
    <div>
      <dt>{t().databases.reported}</dt>
      <dd>{replica.age_ms === null ? t().replicas.unknown : t().databases.ago(t().duration(replica.age_ms))}</dd>
    </div>
    {#if dc !== home}<div><dt>{t().replica.copies}</dt><dd>{t().links[linkTo(view, dc)]}</dd></div>{/if}
    {#if behind}
      <div><dt>{t().replica.bytes}</dt><dd>{bytes(behind.bytes)}, {t().duration(behind.lag_ms)}</dd></div>
    {/if}
    {#if replica.report?.position}
      {@const { timeline, flushed } = replica.report.position}
      <div><dt>{t().replica.position}</dt><dd><code>{timeline}@{flushed}</code></dd></div>
    {/if}
    {#if replica.report?.replayed}
      <div><dt>{t().databases.replayed}</dt><dd><code>{replica.report.replayed}</code></dd></div>
    {/if}
    {#if health?.replay}
      {@const { mode, lag_bytes, lag_ms } = health.replay}
      <div><dt>{t().replay.lag}</dt><dd>{bytes(lag_bytes)}, {t().duration(lag_ms)} ({t().replay[mode]})</dd></div>
    {/if}
  </dl>
  {#if health?.damage}<p><strong>{t().rebuild.cause}</strong> <span lang="en">{health.damage}</span></p>{/if}
  {#if health?.remedy}<p><strong>{t().rebuild.remedy}</strong> <span lang="en">{health.remedy}</span></p>{/if}
  {#if health?.quarantine}
    {@const { path, cause } = health.quarantine}
    <p><strong>{t().rebuild.quarantine}</strong> <code>{path}</code> <span class="muted" lang="en">{cause}</span></p>
  {/if}

  <Panels panels={panelsOf.database(unit, dc)} />
  <Inside {unit} {dc} />
  <Section title={t().databases.others}>
    <Databases items={databasesOf(view).filter((other) => other.dc !== dc)} within="unit" />
  </Section>
  {#if operations.length > 0}
    <Section title={t().units.history}><Happenings items={happenings(operations, [])} /></Section>
  {/if}
  <LatestLogs query="process=postgres" {unit} {dc} />
  {#if rebuilding}<Rebuild {view} {dc} onclose={() => (rebuilding = false)} />{/if}
  {#if moving}<Move {view} wanted={dc} onclose={() => (moving = false)} />{/if}
{:else if live.status}
  <h1>{t().databases.of(unit, dc)}</h1>
  <p class="empty">{t().databases.unknown} <a href="/databases">{t().databases.title}</a></p>
{:else}
  <Waiting />
{/if}
