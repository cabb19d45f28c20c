<!-- The application shell: sign-in, sidebar, and the lifetime of the shared stores. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { trackActivity } from './api/activity';
  import { alerts } from './api/alerts.svelte';
  import { discovery } from './api/discovery.svelte';
  import { live } from './api/live.svelte';
  import { scopes } from './api/scopes.svelte';
  import { session } from './api/session.svelte';
  import ConnectionBanner from './components/shell/ConnectionBanner.svelte';
  import Sidebar from './components/shell/Sidebar.svelte';
  import TopBar from './components/shell/TopBar.svelte';
  import Loading from './components/ui/Loading.svelte';
  import { language, serverCatalog, t } from './i18n/index.svelte';
  import { homeOf } from './model/navigation';
  import OverviewPage from './pages/OverviewPage.svelte';
  import SignInPage from './pages/SignInPage.svelte';
  import { interceptLink, route } from './router.svelte';
  import { loadRunbooks } from './runbooks';
  import { theme } from './theme.svelte';

  const RUNBOOKS_DELAY_MS = 3_000;

  const user = $derived(session.current?.must_change_password || session.current?.must_enroll_second_factor ? '' : session.user);
  const canReadAlerts = $derived(!!user && session.can('metrics.read'));
  const isOverviewHome = $derived(homeOf(session.current?.roles ?? []) === 'platform' && !scopes.selected);
  const showsOverview = $derived(route.path === '/' ? isOverviewHome : route.path === '/platform' && !session.isTenantUser);
  // The other pages are preloaded after the first view, so that they are available during an outage.
  const needsPages = $derived(!!user && (!showsOverview || live.status !== null));
  const pages = $derived(needsPages ? import('./pages/Routes.svelte') : undefined);

  void session.refresh();

  $effect(() => void pages?.catch(() => {}));

  // Runbooks are needed most during an outage. They are fetched last, so that they do not delay the other pages.
  $effect(() => {
    if (!pages) return;

    const timer = setTimeout(() => loadRunbooks().catch(() => {}), RUNBOOKS_DELAY_MS);
    return () => clearTimeout(timer);
  });

  $effect(() => {
    document.documentElement.dataset['theme'] = theme.current;
    document.documentElement.lang = language.current;
    document.body.ariaBusy = String(serverCatalog.isLoading);
  });

  $effect(() => (canReadAlerts ? alerts.start() : undefined));

  $effect(() => {
    if (!user) return;
    const stops = untrack(() => [live.start(), discovery.start(), trackActivity(() => void session.refresh())]);
    return () => stops.forEach((stop) => stop());
  });
</script>

<svelte:document onclick={interceptLink} />

{#if session.current === undefined}
  <p class="connecting muted">{session.unreachable ? t().connection.retrying : ''}</p>
{:else if !user}
  <SignInPage />
{:else}
  <a class="skip" href="#content">{t().nav.skip}</a>
  <div class="shell">
    <Sidebar />
    <div>
      <TopBar />
      <ConnectionBanner />
      <main id="content" tabindex="-1" class={{ stale: live.connection === 'disconnected' }}>
        {#if showsOverview}
          <OverviewPage />
        {:else}
          {#await pages}
            <Loading />
          {:then module}
            {#key `${route.path} ${scopes.selected}`}{#if module}<module.default />{/if}{/key}
          {:catch}
            <p class="empty">{t().connection.loadFailed}</p>
            <button type="button" onclick={() => location.reload()}>{t().connection.reload}</button>
          {/await}
        {/if}
      </main>
    </div>
  </div>
{/if}

<style>
  .connecting {
    padding-top: 30vh;
    text-align: center;
  }
  .skip {
    position: absolute;
    top: var(--s2);
    left: -999px;
    z-index: 2;
    padding: var(--s2) var(--s3);
    background: var(--surface);
  }
  .skip:focus {
    left: var(--s2);
  }
  main {
    max-width: var(--page);
    margin: auto;
    padding: var(--s4) var(--s3) var(--s6);
    outline: none;
  }
  .stale {
    filter: grayscale(1);
  }
  @media (width >= 900px) {
    .shell {
      display: grid;
      grid-template-columns: var(--sidebar) minmax(0, 1fr);
    }
    main {
      padding: var(--s5);
    }
  }
</style>
