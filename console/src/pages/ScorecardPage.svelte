<!-- Each team's compliance with the standards: its marks by category, their trend, and the findings behind them. -->
<script lang="ts">
  import type { Score, Scorecard, StandardCategory } from '../api/generated';
  import { get } from '../api/http';
  import { Query } from '../api/request.svelte';
  import { scopes } from '../api/scopes.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { kindLabel, localize, serverText, t } from '../i18n/index.svelte';
  import { queryString } from '../model/routes';

  // Each request scans all resources.
  const POLL_MS = 30_000;
  const TREND = { width: 90, height: 20, days: 30 };

  const scan = new Query<Record<string, Scorecard>>();
  $effect(() => scan.poll(POLL_MS, () => get(`/v1/compliance${queryString({ scope: scopes.selected })}`, POLL_MS)));

  const text = $derived(t().standards);
  const categories = $derived(Object.keys(text.categories) as StandardCategory[]);
  const teams = $derived(Object.entries(scan.value ?? {}));
  const checks = (score: Score) => score.passed + score.failed + score.not_examined;
  const percent = (score: Score) => Math.floor((100 * score.passed) / (checks(score) || 1));
</script>

{#snippet mark(score: Score | undefined)}
  {#if score && checks(score)}<StatusLabel tone={score.passed === checks(score) ? 'ok' : 'warning'}>{percent(score)}%</StatusLabel>{:else}–{/if}
{/snippet}

<div class="page-header"><h1>{t().nav.scorecards}</h1></div>
<ErrorMessage problem={scan.problem} />
{#if scan.value}
  <div class="marks">
    <Table label={t().nav.scorecards} columns={[text.team, text.score, text.outcomes, text.trend, ...categories.map((it) => text.categories[it])]} items={teams}>
      {#snippet row([team, card])}
        {const days = $derived(Object.entries(card.trend).slice(-TREND.days))}
        {const step = $derived(TREND.width / TREND.days)}
        <td>{team}</td>
        <td>{@render mark(card.total)}</td>
        <td>{card.total.passed} / {card.total.failed} / {card.total.not_examined}</td>
        <td>
          <svg width={TREND.width} height={TREND.height} role="img" aria-label="{text.trend}: {days.map(([, it]) => `${percent(it)}%`).join(', ')}">
            {#each days as [day, score], index (day)}
              {const height = $derived(Math.max(1, (TREND.height * percent(score)) / 100))}
              <rect x={index * step} y={TREND.height - height} width={step - 1} {height}><title>{day}: {percent(score)}%</title></rect>
            {/each}
          </svg>
        </td>
        {#each categories as category (category)}<td>{@render mark(card.categories[category])}</td>{/each}
      {/snippet}
    </Table>
  </div>
  {#each teams.filter(([, card]) => card.findings.length > 0) as [team, { findings }] (team)}
    <Section title="{text.findings} · {team}">
      <Table label="{text.findings} · {team}" columns={[text.standard, t().fields.state, text.subject, text.finding, text.remedy]} items={findings}>
        {#snippet row({ standard, enforcement, waiver, not_examined, kind, name, scope, message, remedy })}
          <td><a href="/handbook{queryString({ search: standard })}">{standard}</a></td>
          <td class="nowrap">{waiver ? text.waived : not_examined ? text.notExamined : text.enforcements[enforcement]}</td>
          <td>{kindLabel(kind)} {name}<p class="small muted">{scope}</p></td>
          <td><Prose text={serverText(message)} /></td>
          <td><Prose text={localize(remedy)} /></td>
        {/snippet}
      </Table>
    </Section>
  {/each}
{:else if !scan.problem}
  <Loading />
{/if}

<style>
  .marks :global(th) {
    white-space: normal;
  }

  rect {
    fill: var(--accent);
  }
</style>
