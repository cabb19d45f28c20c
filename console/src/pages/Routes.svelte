<!-- Renders the page for the current path. This lazily loaded chunk contains all pages except sign-in and the overview. -->
<script lang="ts">
  import { discovery } from '../api/discovery.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import { t } from '../i18n/index.svelte';
  import { matchRoute } from '../model/routes';
  import { route } from '../router.svelte';
  import AlertsPage from './AlertsPage.svelte';
  import AuditLogPage from './AuditLogPage.svelte';
  import CapacityPage from './CapacityPage.svelte';
  import ControllersPage from './ControllersPage.svelte';
  import DatabaseListPage from './DatabaseListPage.svelte';
  import DatabasePage from './DatabasePage.svelte';
  import ExplorePage from './ExplorePage.svelte';
  import FlowMatrixPage from './FlowMatrixPage.svelte';
  import HandbookPage from './HandbookPage.svelte';
  import HomePage from './HomePage.svelte';
  import InstancePage from './InstancePage.svelte';
  import KeysPage from './KeysPage.svelte';
  import MembersPage from './MembersPage.svelte';
  import OfferingsPage from './OfferingsPage.svelte';
  import OperationListPage from './OperationListPage.svelte';
  import OperationPage from './OperationPage.svelte';
  import PortalPage from './PortalPage.svelte';
  import ReportPage from './ReportPage.svelte';
  import ResourceListPage from './ResourceListPage.svelte';
  import ResourcePage from './ResourcePage.svelte';
  import RunbookPage from './RunbookPage.svelte';
  import ScorecardPage from './ScorecardPage.svelte';
  import ServiceMapPage from './ServiceMapPage.svelte';
  import UsersPage from './UsersPage.svelte';

  const { name: page, params } = $derived(
    matchRoute(
      route.path,
      discovery.kinds.map(({ plural }) => plural),
    ),
  );
  const [first = '', second = '', third = ''] = $derived(params);
  const kind = $derived(discovery.kinds.find(({ plural }) => plural === (page === 'lineage' ? 'databases' : first)));
</script>

{#if (page === 'resources' || page === 'lineage') && kind}<ResourceListPage {kind} />
{:else if page === 'resource' && kind}<ResourcePage {kind} name={second} />
{:else if page === 'overview'}<HomePage />
{:else if page === 'portal'}<PortalPage />
{:else if page === 'offerings'}<OfferingsPage />
{:else if page === 'capacity'}<CapacityPage />
{:else if page === 'flows'}<FlowMatrixPage />
{:else if page === 'handbook'}<HandbookPage />
{:else if page === 'controllers'}<ControllersPage />
{:else if page === 'keys'}<KeysPage />
{:else if page === 'scorecards'}<ScorecardPage />
{:else if page === 'servicemap'}<ServiceMapPage />
{:else if page === 'databases'}<DatabaseListPage />
{:else if page === 'database'}<DatabasePage unit={first} dc={second} />
{:else if page === 'instance'}<InstancePage application={first} dc={second} name={third} />
{:else if page === 'operations'}<OperationListPage />
{:else if page === 'operation'}<OperationPage id={first} />
{:else if page === 'report'}<ReportPage application={first} name={second} />
{:else if page === 'alerts'}<AlertsPage />
{:else if page === 'runbook'}<RunbookPage name={first} />
{:else if page === 'explore'}<ExplorePage />
{:else if page === 'audit'}<AuditLogPage />
{:else if page === 'members'}<MembersPage />
{:else if page === 'users'}<UsersPage />
{:else if discovery.resources.value}<h1>{t().notFound}</h1>
{:else if discovery.resources.problem}<ErrorMessage problem={discovery.resources.problem} />
{:else}<Loading />
{/if}
