<!-- Notices, the most urgent first. Each links to its subject and has its remedy as a button. -->
<script lang="ts">
  import { discovery } from '../../api/discovery.svelte';
  import type { Operation } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { scopes } from '../../api/scopes.svelte';
  import { session } from '../../api/session.svelte';
  import { operationTitle, serverText, t } from '../../i18n/index.svelte';
  import { type Notice, noticeKey, rankNotices } from '../../model/notices';
  import { summarizeChanges } from '../../model/operation';
  import { pathTo, queryString } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import Prose from '../ui/Prose.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { notices }: { notices: Notice[] } = $props();

  const ROWS_AT_FIRST = 6;
  const DEV_TEST_ZONE = 'dev-test';

  // The forms are not part of the first page load. They are fetched before a notice needs them, which may be in an outage.
  const remedies = import('./Remedy.svelte');
  remedies.catch(() => {});

  let showsAll = $state(false);
  /** The dialog outlives its notice, because it may have a password share to show. */
  let reviewing = $state.raw<Operation | null>(null);

  const distinct = $derived([...new Map(notices.map((notice) => [noticeKey(notice), notice])).values()]);
  const ranked = $derived(rankNotices(distinct, (scope) => scopes.zoneOf(scope)?.metadata.name === DEV_TEST_ZONE));

  function pathOfSubject({ subject }: Notice): string | undefined {
    if ('host' in subject) return pathTo('hosts', subject.host);
    if ('pool' in subject) return pathTo('pools', subject.pool);
    if ('unit' in subject) return pathTo('units', subject.unit);
    if ('units' in subject) return subject.units.length === 1 ? pathTo('units', subject.units[0]!) : '/units';
    if ('application' in subject) return pathTo('applications', subject.application);
    if ('operation' in subject) return pathTo('operations', subject.operation);
    if ('scope' in subject) return `/portal${queryString({ scope: subject.scope })}`;
    if (subject.name === 'resource') return pathTo(discovery.find(subject.kind)?.plural ?? '', subject.id);
    if (subject.name === 'otherBackups') return pathTo(subject.plural, subject.id);
    if (subject.name === 'alert') return '/alerts';
    if (session.isTenantUser) return undefined;
    if ('dc' in subject) return pathTo('datacenters', subject.dc);
    return subject.name === 'upgrade' ? '/operations' : '/alerts';
  }
</script>

{#if ranked.length > 0}
  <section class="card">
    <h2>{t().home.attention} <span class="tag">{ranked.length}</span></h2>
    <ul aria-label={t().overview.warnings}>
      {#each showsAll ? ranked : ranked.slice(0, ROWS_AT_FIRST) as notice (noticeKey(notice))}
        {const { tone, subject, scope, detail, next, lossSince } = $derived(notice)}
        {const href = $derived(pathOfSubject(notice))}
        {const operation = $derived(live.operations.find(({ metadata }) => 'operation' in subject && metadata.name === subject.operation))}
        <li class={tone}>
          <div class="text">
            <StatusLabel {tone}><a {href}><Prose text={withNames(subject.name === 'alert' || 'title' in subject ? serverText(t().notice(subject)) : t().notice(subject))} /></a></StatusLabel>
            {#if scope && !operation && !('scope' in subject)}<span class="tag">{scope}</span>{/if}
            <p class="muted"><Prose text={operation ? operationTitle(operation) : serverText(detail)} /></p>
            {#if operation}<p><code>{summarizeChanges(operation)}</code></p>{/if}
            {#if lossSince !== undefined}<p>{t().lossBound(lossSince)}</p>{/if}
            {#if next?.command}<p><code translate="no">{next.command}</code></p>{/if}
          </div>
          {#await remedies then { default: Remedy }}
            <Remedy {notice} {href} {operation} onreview={() => (reviewing = operation ?? null)} />
          {:catch}
            <span class="muted">{t().connection.loadFailed}</span>
          {/await}
        </li>
      {/each}
    </ul>
    {#if !showsAll && ranked.length > ROWS_AT_FIRST}<button class="quiet" type="button" onclick={() => (showsAll = true)}>{t().more}</button>{/if}
  </section>
{/if}
{#if reviewing}
  {#await import('../operations/ApprovalDialog.svelte') then { default: ApprovalDialog }}
    <ApprovalDialog operation={reviewing} onclose={() => (reviewing = null)} />
  {/await}
{/if}

<style>
  section {
    margin-bottom: var(--s4);
    padding: 0;
    overflow: hidden;
  }
  h2 {
    padding: var(--s3) var(--s4);
  }
  li {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s2) var(--s4);
    align-items: center;
    padding: var(--s2) var(--s4);
    border-top: 1px solid var(--border);
  }
  .critical {
    background: var(--critical-soft);
  }
  .text {
    flex: 1 280px;
    overflow-wrap: anywhere;
  }
  p {
    padding-left: 1.2em;
  }
  a {
    color: inherit;
    text-decoration: none;
  }
  a[href]:hover {
    text-decoration: underline;
  }
  button.quiet {
    width: 100%;
    border-top-color: var(--border);
    border-radius: 0;
    color: var(--accent);
  }
</style>
