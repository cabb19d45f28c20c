<!-- Runs a shell command in a machine and shows its output. -->
<script lang="ts">
  import type { ExecResponse } from '../../api/generated';
  import { apiPath, send } from '../../api/http';
  import { t } from '../../i18n/index.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { name, onclose }: { name: string; onclose: () => void } = $props();

  let command = $state('');
  let response = $state.raw<ExecResponse>();

  const onsubmit = async () => (response = await send('POST', apiPath('machines', name, 'exec'), { command: ['sh', '-c', command] }));
</script>

<FormDialog title={t().cloud.exec} hasResult={!!response} {onsubmit} {onclose}>
  <label>{t().cloud.command} <input required autocapitalize="none" spellcheck="false" bind:value={command} /></label>
  <p class="muted">{t().cloud.execNote}</p>
  {#snippet result()}
    {#if response}
      <StatusLabel tone={response.exit_code === 0 ? 'ok' : 'critical'}>{t().cloud.exitCode(response.exit_code)}</StatusLabel>
      <pre>$ {command}{'\n'}{response.stdout}</pre>
      {#if response.stderr}
        <h3>{t().cloud.stderr}</h3>
        <pre>{response.stderr}</pre>
      {/if}
    {/if}
  {/snippet}
</FormDialog>
