<!-- Toolbar button that issues access tokens for an SDK application without an external identity provider. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import AppTokenDialog from '../components/access/AppTokenDialog.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import { t } from '../i18n/index.svelte';

  let { name }: { name: string } = $props();
</script>

{#if live.applications[name]?.spec.sdk && !live.applications[name].spec.auth}
  <ActionButton label={t().appToken.title} permission="app-tokens.issue">
    {#snippet dialog(onclose)}<AppTokenDialog {name} {onclose} />{/snippet}
  </ActionButton>
{/if}
