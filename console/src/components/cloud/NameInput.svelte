<!-- A name within a scope, with a preview of its path. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';
  import { pathOf } from '../../model/scope';

  let { parent, isScope = false, value = $bindable() }: { parent: string; isScope?: boolean; value: string } = $props();

  const id = $props.id();
  const pattern = '[a-z](-?[a-z0-9])*';
</script>

<div>
  <label>{t().fields.name} <input required {pattern} maxlength={isScope ? 24 : parent ? 49 : 63} aria-describedby={id} autocapitalize="none" spellcheck="false" bind:value /></label>
  <p {id} class="small muted">{t().cloud[isScope ? 'scopeNameRule' : 'nameRule']} <code>{pathOf({ scope: parent, name: value || '…' })}</code></p>
</div>
