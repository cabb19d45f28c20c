<!-- Requests a move to one of the data centers that pass the readiness checks. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import type { Readiness, UnitView } from '../../api/generated';
  import { get } from '../../api/http';
  import { Mutation } from '../../api/request.svelte';
  import { OperationStarter } from '../../api/resources';
  import { serverText, t } from '../../i18n/index.svelte';
  import { idOf } from '../../model/scope';
  import FormDialog from '../ui/FormDialog.svelte';
  import Prose from '../ui/Prose.svelte';

  let { view, preferred, onclose }: { view: UnitView; preferred: string | undefined; onclose: () => void } = $props();

  const starter = new OperationStarter();
  const mutation = new Mutation();
  const unit = $derived(idOf(view.unit.metadata));
  let destinations = $state.raw<{ dc: string; failure: string | undefined }[]>([]);
  let to = $state('');

  onMount(() =>
    mutation.run(async () => {
      const { candidates } = await get<Readiness>('/v1/readiness');
      destinations = candidates
        .filter((candidate) => candidate.unit === unit && !candidate.home)
        .map(({ dc, checks }) => ({ dc, failure: checks.find(({ passed }) => !passed)?.detail }));
      to = destinations.find(({ dc, failure }) => !failure && dc === (preferred ?? dc))?.dc ?? '';
    }),
  );
</script>

<FormDialog
  title="{t().workflows.move} {unit}"
  effects={t().effects['move']}
  blocked={!to && t().forms.chooseDestination}
  onsubmit={() => starter.start('move', { unit, to })}
  {mutation}
  {onclose}
>
  <fieldset>
    <legend>{t().fields.to}</legend>
    {#each destinations as { dc, failure } (dc)}
      <label class={{ muted: failure }}>
        <input type="radio" name="to" value={dc} disabled={!!failure} bind:group={to} />
        <strong>{dc}</strong>
        <span><Prose text={serverText(failure) || t().instances.states.ready} /></span>
      </label>
    {/each}
  </fieldset>
</FormDialog>

<style>
  label {
    display: flex;
    gap: var(--s2);
    align-items: center;
    padding: var(--s2) var(--s3);
    border: 1px solid var(--border);
  }

  label + label {
    border-top: 0;
  }

  label:has(:checked) {
    background: var(--accent-soft);
  }
</style>
