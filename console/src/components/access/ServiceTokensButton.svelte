<!-- Opens the access tokens of a service account. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import Dialog from '../ui/Dialog.svelte';
  import AccessTokens from './AccessTokens.svelte';

  let { user, permission }: { user: string; permission: string } = $props();
</script>

<ActionButton label={t().tokens.title} {permission}>
  {#snippet dialog(onclose)}
    <Dialog title={user} {onclose}>
      <AccessTokens {user} />
      <div class="actions"><button type="button" onclick={onclose}>{t().close}</button></div>
    </Dialog>
  {/snippet}
</ActionButton>
