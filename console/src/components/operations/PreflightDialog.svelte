<!-- Runs a failover preflight check: a test promotion of a standby's copy, and certificate checks. -->
<script lang="ts">
  import type { PreflightStatus, UnitView } from '../../api/generated';
  import { apiPath, get, send } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { serverText, t } from '../../i18n/index.svelte';
  import { stateTone } from '../../model/operation';
  import { idOf } from '../../model/scope';
  import { standbysOf } from '../../model/unit';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import Prose from '../ui/Prose.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { view, onclose }: { view: UnitView; onclose: () => void } = $props();

  const POLL_MS = 1_000;

  const check = new Query<PreflightStatus>();
  const text = $derived(t().preflight);
  // svelte-ignore state_referenced_locally
  let dc = $state(standbysOf(view)[0] ?? '');
  let id = $state('');

  async function onsubmit() {
    ({ id } = await send<PreflightStatus>('POST', '/v1/preflight-checks', { unit: idOf(view.unit.metadata), dc, test_promotion: true }));
  }

  const fetchCheck = async () => (check.value?.findings ? check.value : get<PreflightStatus>(apiPath('preflight-checks', id)));
  $effect(() => (id ? check.poll(POLL_MS, fetchCheck) : undefined));
</script>

<FormDialog title={text.title} submitLabel={text.run} effects={text.effects(dc)} hasResult={!!id} {onsubmit} {onclose}>
  <label>
    {t().fields.dc}
    <select required bind:value={dc}>
      {#each standbysOf(view) as standby (standby)}<option>{standby}</option>{/each}
    </select>
  </label>
  {#snippet result()}
    <p class="subtitle">{t().resources.located(view.unit.metadata.name, dc)}</p>
    {#if check.value?.findings}
      {const { test_promotion: test, certificates } = $derived(check.value.findings)}
      {#if test?.outcome === 'promoted'}
        <p><StatusLabel tone="ok">{text.promoted(test.promoted_ms)}</StatusLabel></p>
      {:else if test}
        <p><StatusLabel tone={stateTone(test.outcome)}>{text[test.outcome]}</StatusLabel> <span><Prose text={serverText(test.reason)} /></span></p>
      {/if}
      {#each certificates.filter(({ error }) => error) as { process, error } (process)}
        <p><StatusLabel tone="critical">{text.certificateInvalid(process)}</StatusLabel> <span><Prose text={serverText(error)} /></span></p>
      {:else}
        <p><StatusLabel tone="ok">{text.certificatesValid}</StatusLabel></p>
      {/each}
    {:else if !check.problem || check.problem.code === 'control.not_leader'}
      <!-- Only the leader knows of a check that the agent has not started. -->
      <StatusLabel tone="warning">{check.value?.progress ?? t().states.pending}</StatusLabel>
    {:else}
      <ErrorMessage problem={check.problem} />
    {/if}
  {/snippet}
</FormDialog>
