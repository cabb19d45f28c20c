<!-- The last part of a hierarchical name, with a preview of the full name. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';

  let { parent, isScope = false, value = $bindable() }: { parent: string; isScope?: boolean; value: string } = $props();

  const id = $props.id();
  const pattern = $derived(isScope ? '[a-z][a-z0-9]{0,11}' : '[a-z0-9]([a-z0-9\\-]*[a-z0-9])?');
</script>

<div>
  <label>{t().fields.name} <input required {pattern} aria-describedby={id} autocapitalize="none" spellcheck="false" bind:value /></label>
  <p {id} class="small muted">{t().cloud[isScope ? 'scopeNameRule' : 'nameRule']} <code>{parent}-{value || '…'}</code></p>
</div>
