<!-- The name of a caller, service, database or topic, which is a link if it is an application. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { t } from '../../i18n/index.svelte';
  import { ANONYMOUS_CALLER } from '../../model/calls';
  import { dependencyOf } from '../../model/dependencies';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';

  let { name }: { name: string } = $props();

  const dependency = $derived(dependencyOf(name));
</script>

{#if Object.hasOwn(live.applications, name)}
  <a href={pathTo('applications', name)}>{withNames(name)}</a>
{:else if dependency}
  {t().services.dependencies[dependency.kind]}
  <span translate="no">{dependency.name} <span class="muted">{dependency.system}</span></span>
{:else}
  {name === ANONYMOUS_CALLER ? t().services.anonymous : withNames(name)}
{/if}
