<!-- The name of a caller or service, which is a link if it is an application. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { t } from '../../i18n/index.svelte';
  import { ANONYMOUS_CALLER } from '../../model/calls';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';

  let { name }: { name: string } = $props();
</script>

{#if Object.hasOwn(live.applications, name)}
  <a href={pathTo('applications', name)}>{withNames(name)}</a>
{:else}
  {name === ANONYMOUS_CALLER ? t().services.anonymous : withNames(name)}
{/if}
