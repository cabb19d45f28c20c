<!-- The output of an `exec` operation, which only its requester can read. -->
<script lang="ts">
  import type { CommandOutput } from '../../api/generated';
  import { apiPath, get } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Section from '../ui/Section.svelte';

  let { application, operation }: { application: string; operation: string } = $props();

  const POLL_MS = 1_000;
  const output = new Query<CommandOutput>();
  const hasExited = $derived(typeof output.value?.exit_code === 'number');

  const fetchOutput = () => get<CommandOutput>(apiPath('applications', application, 'operations', operation, 'output'));
  $effect(() => (hasExited ? undefined : output.poll(POLL_MS, fetchOutput)));
</script>

<Section title={t().instances.output}>
  {#if output.problem}<ErrorMessage problem={output.problem} />{/if}
  <pre>{output.value?.offset ? '…' : ''}{output.value?.text}</pre>
</Section>
