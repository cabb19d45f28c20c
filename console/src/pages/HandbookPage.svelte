<!-- The group's and the tenants' standards as a handbook, by chapter. -->
<script lang="ts">
  import type { StandardCategory, StandardSpec } from '../api/generated';
  import { Query } from '../api/request.svelte';
  import { listResources } from '../api/resources';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import { localize, t } from '../i18n/index.svelte';
  import type { Resource } from '../model/resource';
  import { labelOf } from '../model/scope';
  import { route } from '../router.svelte';

  const POLL_MS = 30_000;
  const all = new Query<Resource[]>();
  $effect(() => all.poll(POLL_MS, async () => (await Promise.all(['standards', 'tenantstandards'].map((it) => listResources(it)))).flat()));

  let search = $state(route.query.get('search') ?? '');
  const text = $derived(t().standards);
  const standards = $derived(
    (all.value ?? [])
      .map(({ metadata, spec }) => ({ id: labelOf(metadata), ...(spec as StandardSpec) }))
      .filter(({ id, title, rationale }) => `${id} ${localize(title)} ${localize(rationale)}`.toLowerCase().includes(search.toLowerCase())),
  );
</script>

<div class="page-header">
  <h1>{t().nav.handbook}</h1>
  <input type="search" aria-label={text.search} placeholder={text.search} bind:value={search} />
</div>
<ErrorMessage problem={all.problem} />
{#if !all.value && !all.problem}<Loading />{/if}
{#each Object.keys(text.categories) as StandardCategory[] as category (category)}
  {const chapter = $derived(standards.filter((it) => it.category === category))}
  {#if chapter.length > 0}
    <Section title={text.categories[category]}>
      {#each chapter as { id, title, level, enforcement = 'audit', scope, zones = [], version, rationale, remedy, rule, examples } (id)}
        <article>
          <h3>{localize(title)}</h3>
          <p class="small muted">{[`${id} v${version}`, text.levels[level], text.enforcements[enforcement], scope, ...zones].join(' · ')}</p>
          <p><Prose text={localize(rationale)} /></p>
          <p><strong>{text.remedy}</strong> <Prose text={localize(remedy)} /></p>
          <details>
            <summary>{text.source}</summary>
            {#each Object.entries({ 'rule.rego': rule, ...examples }) as [file, content] (file)}
              <p class="small muted">{file}</p>
              <pre>{content}</pre>
            {/each}
          </details>
        </article>
      {/each}
    </Section>
  {/if}
{/each}

<style>
  article {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    gap: var(--s1);
    max-width: 80ch;
    padding-block: var(--s3);
  }
</style>
