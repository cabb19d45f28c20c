<!-- A user's new one-time password, or the requester's share of it while the change awaits approval. -->
<script lang="ts">
  import type { OperationResponse, User } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';
  import Secret from '../ui/Secret.svelte';

  let { name, response }: { name: string; response: User | OperationResponse } = $props();
</script>

{#if 'spec' in response}
  <p class="subtitle">{t().approval.required}</p>
  {#if response.password_share}
    <Secret title={t().approval.share(1, name)} texts={[response.password_share]} note={t().approval.shareNote} />
  {/if}
{:else if response.one_time_password}
  <Secret title={t().users.password(name)} texts={[response.one_time_password]} note={t().users.note} />
{/if}
