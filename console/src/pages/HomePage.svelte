<!-- The home page of each role, except the platform's overview, which is part of the first page load. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { scopes } from '../api/scopes.svelte';
  import { session } from '../api/session.svelte';
  import Attention from '../components/notices/Attention.svelte';
  import RecentOperations from '../components/operations/RecentOperations.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Section from '../components/ui/Section.svelte';
  import { t } from '../i18n/index.svelte';
  import ResourceTable from '../kinds/ResourceTable.svelte';
  import { homeOf } from '../model/navigation';
  import type { Resource } from '../model/resource';
  import PortalPage from './PortalPage.svelte';

  const MAX_ROWS = 10;
  const AUDIT_PAGES = ['audit', 'scorecards', 'waivers', 'users'] as const;

  const inScope = <T extends Resource>(resources: T[]) => resources.filter(({ metadata }) => scopes.includes(metadata.scope));

  const home = $derived(homeOf(session.current?.roles ?? []));
  const scope = $derived(scopes.selected);
  const operations = $derived(inScope(live.operations));
  const awaiting = $derived(operations.filter(({ status }) => status.state === 'awaiting'));
  const decided = $derived(operations.filter(({ status }) => status.approval && status.state !== 'awaiting'));
</script>

{#if home === 'tenant' || home === 'platform'}
  <PortalPage />
{:else if !live.hasResources}
  <Loading />
{:else if home === 'approver'}
  <div class="page-header"><h1>{t().home.awaiting(awaiting.length)}</h1></div>
  <Attention {scope} filter={(notice) => notice.subject.name === 'approval' && scopes.includes(notice.scope)} />
  <RecentOperations title={t().home.decisions} operations={decided} rows={MAX_ROWS} />
{:else if home === 'team'}
  <div class="page-header"><h1>{t().home.team}</h1></div>
  <Attention {scope} filter={(notice) => !!notice.scope || notice.tone === 'critical'} />
  <Section title={t().nav.applications}>
    {#snippet aside()}<a href="/applications">{t().viewAll}</a>{/snippet}
    <ResourceTable label={t().nav.applications} resources={inScope(Object.values(live.applications))} rows={MAX_ROWS} showsScope />
  </Section>
  <RecentOperations title={t().home.rollouts} operations={operations.filter(({ spec }) => spec.target?.kind === 'pipelines')} />
{:else}
  <div class="page-header">
    <h1>{t().home.auditor}</h1>
    <div class="toolbar">
      {#each AUDIT_PAGES as name (name)}<a class="button" href="/{name}">{t().nav[name]}</a>{/each}
    </div>
  </div>
  <Attention {scope} filter={({ tone }) => tone === 'critical'} />
  <RecentOperations title={t().home.decisions} operations={decided} />
  <RecentOperations title={t().home.failures} operations={operations.filter(({ status }) => status.state === 'failed')} />
  <RecentOperations title={t().home.drills} operations={operations.filter(({ spec }) => ['drill', 'verify-backup'].includes(spec.type))} />
{/if}
