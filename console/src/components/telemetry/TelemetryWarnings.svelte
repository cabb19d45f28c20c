<!-- Says why metrics, alerts and logs may be missing, so that an empty list does not pass for good news. -->
<script lang="ts">
  import { alerts } from '../../api/alerts.svelte';
  import { serverText } from '../../i18n/index.svelte';
  import Prose from '../ui/Prose.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  interface Props {
    /** The warnings of particular results. The default is the warnings about the present. */
    warnings?: string[] | undefined;
    /** Omits the warnings about the present, because another section of the page shows them. */
    onlyPast?: boolean;
  }

  let { warnings, onlyPast = false }: Props = $props();

  const present = $derived(alerts.warnings.value ?? []);
  const shown = $derived((warnings ?? present).filter((warning) => !onlyPast || !present.includes(warning)));
</script>

{#each new Set(shown) as warning (warning)}
  <p class="subtitle" role="status"><StatusLabel tone="warning"><Prose text={serverText(warning)} /></StatusLabel></p>
{/each}
