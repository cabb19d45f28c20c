<!-- Overview of a host: its last report, databases, instances and join tokens. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { session } from '../api/session.svelte';
  import JoinTokens from '../components/access/JoinTokens.svelte';
  import DatabaseTable from '../components/resources/DatabaseTable.svelte';
  import InstanceTable from '../components/resources/InstanceTable.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import { isOnHost } from '../model/application';
  import { listDatabases } from '../model/database';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const host = $derived(resource.metadata.name);
  const age = $derived(live.status?.hosts?.[host]?.age_ms);
  const credentialProblem = $derived(live.status?.hosts?.[host]?.credential_problem);
  const diskWeightsGap = $derived(live.status?.hosts?.[host]?.disk_weights_not_enforced);
  const databases = $derived(
    live.status ? listDatabases(live.status).filter(({ view, dc }) => view.unit.status.placement?.[dc]?.host === host) : [],
  );
</script>

{#if credentialProblem}<p><StatusLabel tone="warning">{t().rootKeys.noCertificates}</StatusLabel> {credentialProblem}</p>{/if}
{#if diskWeightsGap}<p class="small muted">{t().instances.diskNotShared} <span><Prose text={serverText(diskWeightsGap)} /></span></p>{/if}
<Properties items={[[t().fields.last_report, age == null ? '–' : t().ago(age)]]} />
<Section title={t().nav.databases}><DatabaseTable items={databases} /></Section>
<InstanceTable items={live.instances.filter((instance) => isOnHost(instance, host, live.applications))} />
{#if session.can('tokens.read')}<JoinTokens {host} />{/if}
