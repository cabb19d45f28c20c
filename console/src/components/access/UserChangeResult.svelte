<!-- A user's new one-time password, or the requester's share of it while the change awaits approval. -->
<script lang="ts">
  import type { OperationResponse } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';
  import Secret from '../ui/Secret.svelte';

  let { name, password, pending }: { name: string; password: string; pending: OperationResponse | undefined } = $props();
</script>

{#if pending}
  <p class="subtitle">{t().approval.required}</p>
  {#if pending.password_share}
    <Secret title={t().approval.share(1, name)} texts={[pending.password_share]} note={t().approval.shareNote} />
  {/if}
{:else}
  <Secret title={t().users.password(name)} texts={[password]} note={t().users.note} />
{/if}
