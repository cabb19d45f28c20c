<!-- A button that runs an action or opens a dialog. Without permission it is disabled and shows the reason. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';

  interface Props {
    label: string;
    /** The required policy action, or whether the user is permitted. */
    permission: string | boolean;
    /** Another reason to disable the button. */
    blocked?: string | false;
    primary?: boolean;
    onclick?: () => unknown;
    dialog?: Snippet<[onclose: () => void]>;
  }

  let open = $state(false);
  let { label, permission, blocked, primary = false, dialog, onclick = () => (open = true) }: Props = $props();

  const permitted = $derived(typeof permission === 'string' ? session.can(permission) : permission);
  const reason = $derived(permitted ? blocked || undefined : t().notPermitted);
</script>

<button type="button" class:primary disabled={!!reason} title={reason} {onclick}>{label}{dialog ? '…' : ''}</button>
{#if reason}<span class="reason small muted">{reason}</span>{/if}
{#if open}{@render dialog?.(() => (open = false))}{/if}

<style>
  /* A toolbar shows a reason only if all its buttons are disabled; otherwise the tooltips suffice. */
  :global(td) > .reason,
  :global(.reason) ~ .reason,
  :global(.page-header .toolbar:has(> button:enabled)) > .reason {
    display: none;
  }
  .reason {
    order: -1;
  }
</style>
