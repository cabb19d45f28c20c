<!-- Toolbar buttons of a data center: drain or undrain, and drill. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import DrainDialog from '../components/operations/DrainDialog.svelte';
  import DrillButton from '../components/operations/DrillButton.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import { t } from '../i18n/index.svelte';

  let { name }: { name: string } = $props();

  const type = $derived(live.status?.drained?.[name] ? 'undrain' : 'drain');
</script>

<ActionButton label={t().workflows[type]} permission="datacenters.drain">
  {#snippet dialog(onclose)}<DrainDialog {type} dc={name} {onclose} />{/snippet}
</ActionButton>
<DrillButton kind="datacenters" object={name} />
