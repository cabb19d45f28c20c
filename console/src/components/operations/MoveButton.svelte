<!-- Opens the move dialog, unless the unit has an unfinished operation. -->
<script lang="ts">
  import type { UnitView } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { t } from '../../i18n/index.svelte';
  import { isFinished, targetUnit } from '../../model/operation';
  import { idOf } from '../../model/scope';
  import ActionButton from '../ui/ActionButton.svelte';
  import MoveDialog from './MoveDialog.svelte';

  let { view, preferred }: { view: UnitView; preferred?: string } = $props();

  // Database maintenance, such as a backup, never blocks a move.
  const exclusive = $derived(live.operations.filter((operation) => !isFinished(operation) && !operation.spec.params['database']));
  const busy = $derived(exclusive.some((operation) => targetUnit(operation) === idOf(view.unit.metadata)));
</script>

<ActionButton primary label={t().workflows.move} permission="operations.create" blocked={busy && t().operations.inProgress}>
  {#snippet dialog(onclose)}<MoveDialog {view} {preferred} {onclose} />{/snippet}
</ActionButton>
