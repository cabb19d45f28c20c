<!-- Opens the move dialog, unless the unit has an unfinished operation. -->
<script lang="ts">
  import type { UnitView } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { t } from '../../i18n/index.svelte';
  import { isFinished, targetUnit } from '../../model/operation';
  import ActionButton from '../ui/ActionButton.svelte';
  import MoveDialog from './MoveDialog.svelte';

  let { view, preferred }: { view: UnitView; preferred?: string } = $props();

  const busy = $derived(live.operations.some((operation) => targetUnit(operation) === view.unit.metadata.name && !isFinished(operation)));
</script>

<ActionButton primary label={t().workflows.move} permission="operations.create" blocked={busy && t().operations.inProgress}>
  {#snippet dialog(onclose)}<MoveDialog {view} {preferred} {onclose} />{/snippet}
</ActionButton>
