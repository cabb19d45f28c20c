<!-- One unit: where it is, its replicas, what is happening to it and what did, and the way to another home. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { notices } from '../model/attention';
  import { moment } from '../model/format';
  import { happenings, isOver, newestFirst, unitOf } from '../model/operation';
  import { panelsOf } from '../model/panels';
  import { activityOf, toneOf } from '../model/unit';
  import { databasesOf } from '../model/database';
  import Action from '../parts/Action.svelte';
  import Databases from '../parts/Databases.svelte';
  import Happenings from '../parts/Happenings.svelte';
  import LatestLogs from '../parts/LatestLogs.svelte';
  import Mark from '../parts/Mark.svelte';
  import Notices from '../parts/Notices.svelte';
  import Panels from '../parts/Panels.svelte';
  import Picture from '../parts/Picture.svelte';
  import Section from '../parts/Section.svelte';
  import Steps from '../parts/Steps.svelte';
  import Waiting from '../parts/Waiting.svelte';
  import { pathTo } from '../model/page';
  import { t } from '../text/text.svelte';
  import Drill from './Drill.svelte';
  import Examine from './Examine.svelte';
  import Move from './Move.svelte';
  import Rescue from './Rescue.svelte';

  let { name }: { name: string } = $props();

  /** The question that is open. */
  let asked = $state<'move' | 'drill' | 'examine' | 'rescue' | null>(null);
  const close = () => (asked = null);
  const view = $derived(live.status?.units[name]);
  const operations = $derived(newestFirst(live.operations).filter(({ spec }) => unitOf(spec.work) === name));
  const troubles = $derived(
    live.status && view
      ? notices({ ...live.status, units: { [name]: view } }, {}).filter(({ about }) => 'unit' in about || 'units' in about)
      : [],
  );
  const latest = $derived(operations[0]);
  const atWork = $derived(operations.some((operation) => !isOver(operation)));
</script>

{#if live.status && view}
  {@const { unit } = view}
  {@const activity = activityOf(view)}
  <div class="head">
    <div>
      <h1>{name}</h1>
      <p><Mark tone={toneOf(activity)}>{t().activity(activity)}</Mark></p>
    </div>
    <div class="orders">
      <Action action="operations.create" main hindrance={atWork ? t().move.atWork : undefined} onclick={() => (asked = 'move')}>
        {t().move.ask}
      </Action>
      <Action action="operations.create" onclick={() => (asked = 'drill')}>{t().drill.ask}</Action>
      <Action action="readiness.examine" onclick={() => (asked = 'examine')}>{t().examination.ask}</Action>
      <Action action="units.allow-failover" onclick={() => (asked = 'rescue')}>{t().rescue.ask}</Action>
    </div>
  </div>

  <Notices notices={troubles} />
  <figure><Picture status={live.status} units={[name]} /></figure>

  <dl class="facts">
    <div><dt>{t().units.epoch}</dt><dd>{unit.status.epoch}</dd></div>
    <div><dt>{t().units.state}</dt><dd>{t().since(moment(unit.status.since))}</dd></div>
    <div><dt>{t().units.durability}</dt><dd>{t().durability[view.exposure.durability.kept === 'Unknown' ? 'unknown' : unit.spec.durability]}</dd></div>
    <div><dt>{t().units.application}</dt><dd><a href={pathTo.application(unit.spec.application)}>{unit.spec.application}</a></dd></div>
    <div><dt>{t().units.slots}</dt><dd>{unit.spec.slots.join(', ')}</dd></div>
  </dl>

  <Section title={t().databases.title}><Databases items={databasesOf(view)} within="unit" /></Section>

  <Panels panels={panelsOf.unit(name)} />
  {#if latest}
    <Section title={t().work(latest.spec.work)} href={pathTo.operation(latest.name)}><Steps operation={latest} /></Section>
  {/if}
  {#if operations.length > 1}
    <Section title={t().units.history}><Happenings items={happenings(operations, [])} /></Section>
  {/if}
  <LatestLogs unit={name} />
  {#if asked === 'move'}
    <Move {view} onclose={close} />
  {:else if asked === 'drill'}
    <Drill kind="units" object={name} onclose={close} />
  {:else if asked === 'examine'}
    <Examine {view} onclose={close} />
  {:else if asked === 'rescue'}
    <Rescue {view} onclose={close} />
  {/if}
{:else if live.status}
  <h1>{name}</h1>
  <p class="empty">{t().units.unknown} <a href="/units">{t().units.title}</a></p>
{:else}
  <Waiting />
{/if}
