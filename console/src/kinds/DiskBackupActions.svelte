<!-- Toolbar button of a disk backup: restore. -->
<script lang="ts">
  import type { DiskBackup } from '../api/generated';
  import { isPermitted } from '../api/permissions.svelte';
  import DiskRestoreDialog from '../components/cloud/DiskRestoreDialog.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import { t } from '../i18n/index.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const backup = $derived(resource as DiskBackup);
</script>

<ActionButton
  label={t().diskBackups.restore}
  permission={isPermitted('resources.write', backup.metadata.scope ?? '', backup.spec.machine ? 'machines' : 'volumes')}
  blocked={backup.status.state !== 'available' && t().diskBackups.notAvailable}
>
  {#snippet dialog(onclose)}<DiskRestoreDialog {backup} {onclose} />{/snippet}
</ActionButton>
