<!-- Selects the tenant, project or environment that will own a new resource. -->
<script lang="ts">
  import { scopes } from '../../api/scopes.svelte';
  import { t } from '../../i18n/index.svelte';

  /** The empty option is the built-in scope. */
  let { label, options, value = $bindable() }: { label: string; options: string[]; value: string } = $props();

  const id = $props.id();
</script>

<div>
  <label for={id}>{label}</label>
  <select {id} bind:value>
    {#each new Set([...options, value]) as option (option)}
      <option value={option}>{[option || t().cloud.builtIn, scopes.zoneOf(option)?.metadata.name].filter(Boolean).join(' · ')}</option>
    {/each}
  </select>
</div>
