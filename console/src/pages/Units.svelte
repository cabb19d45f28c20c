<!-- Every unit in a line: where it is, whether its replicas are close, and what the loss of its home would cost. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { figure } from '../model/format';
  import { activityOf, isDegraded, linkTo, lossOf, replicaWord, toneOf } from '../model/unit';
  import Action from '../parts/Action.svelte';
  import Find from '../parts/Find.svelte';
  import Mark from '../parts/Mark.svelte';
  import Rows from '../parts/Rows.svelte';
  import Waiting from '../parts/Waiting.svelte';
  import { pathTo } from '../model/page';
  import { t } from '../text/text.svelte';
  import NewUnit from './NewUnit.svelte';

  let adding = $state(false);
  let wanted = $state('');
  const all = $derived(Object.values(live.status?.units ?? {}));
  const shown = $derived(
    all.filter(({ unit }) => `${unit.name} ${unit.status.home} ${unit.spec.application}`.includes(wanted.trim())),
  );
</script>

<div class="head">
  <h1>{t().units.title}</h1>
  <Action action="resources.write" onclick={() => (adding = true)}>{t().growth.unit.ask}</Action>
</div>
{#if !live.status}
  <Waiting />
{:else if all.length === 0}
  <p class="empty">{t().units.none}</p>
{:else}
  <Find label={t().units.find} among={all.length} bind:wanted />
  <!-- svelte-ignore a11y_no_noninteractive_tabindex: what scrolls has to be reached by keyboard -->
  <div class="scroll" tabindex="0" role="region" aria-label={t().units.title}>
    <table aria-rowcount={shown.length + 1}>
      <thead>
        <tr>
          <th>{t().unit}</th>
          <th>{t().units.home}</th>
          <th>{t().units.state}</th>
          <th class="number">{t().units.epoch}</th>
          <th class="number">{t().units.requests}</th>
          <th>{t().units.replicas}</th>
          <th>{t().units.durability}</th>
          <th>{t().picture.ifLost}</th>
        </tr>
      </thead>
      <Rows items={shown} key={({ unit }) => unit.name}>
        {#snippet row(view)}
          {@const { unit, exposure } = view}
          {@const activity = activityOf(view)}
          {@const rate = live.traffic.ofUnit(unit.name)}
          {@const loss = lossOf(view)}
          <th class="nowrap"><a href={pathTo.unit(unit.name)}>{unit.name}</a></th>
          <td class="nowrap">{unit.status.home}</td>
          <td class="nowrap"><Mark tone={toneOf(activity)}>{t().activity(activity)}</Mark></td>
          <td class="number">{unit.status.epoch}</td>
          <td class="number">{rate ? t().perSecond(figure(rate.answered)) : '–'}</td>
          <td>
            {#each unit.spec.replicas.filter((dc) => dc !== unit.status.home) as dc (dc)}
              {@const behind = exposure.behind[dc]}
              <div class="nowrap" class:bad={linkTo(view, dc) === 'none'}>
                {dc}
                <span class="muted">
                  {t().replicas[replicaWord(view.replicas[dc])]}{behind && behind.lag_ms > 0
                    ? `, ${t().picture.behind(behind.lag_ms)}`
                    : ''}
                </span>
              </div>
            {/each}
          </td>
          <td class="nowrap">
            {#if isDegraded(view)}
              <Mark tone="busy">{t().durability.degraded}</Mark>
            {:else if exposure.durability.kept === 'Unknown'}
              <Mark tone="busy">{t().durability.unknown}</Mark>
            {:else}
              {t().durability[unit.spec.durability]}
            {/if}
          </td>
          <td>
            {t().loss.cost(loss)}
            <div class="muted">{t().loss.then(loss)}</div>
          </td>
        {/snippet}
      </Rows>
    </table>
  </div>
{/if}
{#if adding}<NewUnit onclose={() => (adding = false)} />{/if}

<style>
  .bad {
    color: var(--bad);
  }
</style>
