<!-- Configures and starts a drill on a data center or unit. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { passingObstacle } from '../../model/drill';
  import { pathTo } from '../../model/routes';
  import { idOf } from '../../model/scope';
  import { navigate } from '../../router.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import NumberInput from '../ui/NumberInput.svelte';

  let { kind, object }: { kind: 'datacenters' | 'units'; object: string } = $props();

  const MOVES = 3;
  /** Observation time after a crash, and the pause between moves. */
  const UNIT_SECONDS = 3;

  const starter = new OperationStarter();
  const text = $derived(t().drill);
  let moving = $state(false);
  let seconds = $state(15);
  let rate = $state(20);

  const obstacle = $derived(live.status && passingObstacle(live.status, live.operations));
  const faults = $derived.by(() => {
    if (kind === 'units') return moving ? [text.move(object)] : [text.killPrimary(object), text.failover([object])];
    const units = live.units.filter(({ status }) => status.home === object).map(({ metadata }) => idOf(metadata));
    return [text.kill(object, seconds), ...(units.length > 0 ? [text.failover(units)] : [])];
  });

  async function onsubmit() {
    const params = { kind, object, rate, seconds: kind === 'units' ? UNIT_SECONDS : seconds, ...(moving && { moves: MOVES }) };
    navigate(pathTo('operations', (await starter.start('drill', params)).metadata.name));
  }
</script>

<ActionButton label={t().workflows.drill} permission="operations.create" blocked={!!obstacle && t().outage.obstacles[obstacle]}>
  {#snippet dialog(onclose)}
    <FormDialog title={t().workflows.drill} subject={object} effects={[text.load, ...faults, text.verify]} {onsubmit} {onclose}>
      {#if kind === 'units'}
        <fieldset>
          <legend>{text.scenario}</legend>
          <label><input type="radio" name="scenario" value={false} bind:group={moving} /> {text.crash}</label>
          <label><input type="radio" name="scenario" value={true} bind:group={moving} /> {text.moves(MOVES)}</label>
        </fieldset>
      {:else}
        <label>{text.outage} <NumberInput min={1} max={3600} required bind:value={seconds} /></label>
      {/if}
      <label>{text.rate} <NumberInput min={1} max={5000} required bind:value={rate} /></label>
    </FormDialog>
  {/snippet}
</ActionButton>
