<!-- Links from an alert to the resources that it names, and to their logs. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import { logsPath, subjectsOf } from '../../model/alert';
  import type { Alert } from '../../model/prometheus';
  import { withNames } from '../../model/scope';

  let { alert }: { alert: Pick<Alert, 'labels' | 'activeAt'> } = $props();

  const known = $derived<Record<string, object | undefined>>({
    units: live.status?.units,
    applications: live.applications,
    hosts: live.status?.hosts,
    datacenters: session.isTenantUser ? undefined : live.status?.agents,
  });
  const subjects = $derived(subjectsOf(alert.labels).filter(({ plural, id }) => id in (known[plural] ?? {})));
</script>

{#each subjects as { id, href } (href)}<a {href}>{withNames(id)}</a>{/each}
{#if session.can('logs.read')}<a href={logsPath(alert, live.now)}>{t().fields.logs}</a>{/if}
