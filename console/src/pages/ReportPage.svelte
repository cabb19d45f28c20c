<!-- Renders a report that an application declares in `spec.reports`. The application formats all values. -->
<script lang="ts">
  import type { AppReport } from '../api/generated';
  import { apiPath, fetchJson } from '../api/http';
  import { live } from '../api/live.svelte';
  import { Query } from '../api/request.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import ParsedInput from '../components/ui/ParsedInput.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { localize, t, translate } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import { pathTo, queryString } from '../model/routes';
  import { withNames } from '../model/scope';
  import { readDay } from '../model/typed';
  import { navigate, route, withQuery } from '../router.svelte';

  let { application, name }: { application: string; name: string } = $props();

  /** The server caches reports, so this does not determine the load on the application. */
  const REFRESH_MS = 10_000;
  /** Exceeds the server's timeout for the application's response. */
  const TIMEOUT_MS = 75_000;
  const TONES = { ok: 'ok', failed: 'critical', unknown: 'warning' } as const;

  const spec = $derived(live.applications[application]?.spec.reports?.items.find((item) => item.name === name));
  const query = new Query<AppReport & { generatedAt: string }>();
  let day = $derived<string | null | undefined>(route.query.get('day'));

  $effect(() => {
    const path = apiPath('applications', application, 'reports', name) + queryString(Object.fromEntries(route.query));
    return query.poll(REFRESH_MS, async () => {
      const { value, ageMs } = await fetchJson<AppReport>('GET', path, { timeoutMs: TIMEOUT_MS });
      return { ...value, generatedAt: new Date(live.now - ageMs).toISOString() };
    });
  });

  function onsubmit(event: SubmitEvent & { currentTarget: HTMLFormElement }) {
    event.preventDefault();
    navigate(withQuery({ ...(Object.fromEntries(new FormData(event.currentTarget)) as Record<string, string>), day: day ?? '' }));
  }
</script>

<div class="page-header">
  <div>
    <h1>{localize(spec?.title ?? name)}</h1>
    <a href={pathTo('applications', application)}>{withNames(application)}</a>
  </div>
  {#if spec?.parameters?.length}
    <form class="inline-form" {onsubmit}>
      {#each spec.parameters as parameter (parameter)}
        <label>
          {translate(t().fields, parameter)}
          {#if parameter === 'day'}
            <ParsedInput name={parameter} placeholder="2026-11-03" read={readDay} format={String} objection={(read) => !read && t().inputs.day} bind:value={day} />
          {:else}
            <input name={parameter} value={route.query.get(parameter)} />
          {/if}
        </label>
      {/each}
      <button>{t().apply}</button>
    </form>
  {/if}
</div>
{#if query.problem}
  <ErrorMessage problem={query.problem} />
{:else if query.value}
  {const { status, summary, notes = [], tables = [], generatedAt } = $derived(query.value)}
  <h2><StatusLabel tone={TONES[status]}>{localize(summary)}</StatusLabel></h2>
  <p class="subtitle">{t().connection.asOf(formatTime(generatedAt))}</p>
  {#each notes as note, index (index)}<p>{localize(note)}</p>{/each}
  {#each tables as { title, columns, rows, footer = [] }, index (index)}
    {const headings = $derived(columns.map((column) => (column.numeric ? { numeric: localize(column.title) } : localize(column.title))))}
    <Section title={localize(title)}>
      <Table label={localize(title)} columns={headings} items={rows} {footer}>
        {#snippet row(cells)}
          {#each cells as cell, column (column)}<td class={{ number: columns[column]?.numeric }}>{localize(cell)}</td>{/each}
        {/snippet}
      </Table>
    </Section>
  {/each}
{:else}
  <Loading />
{/if}
