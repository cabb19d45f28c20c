<!-- Says why metrics, alerts and logs may be missing, so that an empty list does not pass for good news. -->
<script lang="ts">
  import { alerts } from '../../api/alerts.svelte';
  import { serverText } from '../../i18n/index.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
</script>

{#each alerts.warnings.value ?? [] as warning (warning)}
  <p class="subtitle" role="status"><StatusLabel tone="warning">{serverText(warning)}</StatusLabel></p>
{/each}
