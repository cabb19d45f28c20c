<!-- A button that runs an action or opens a dialog. If it cannot succeed, it is disabled and shows the reason. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import { getActionScope, isPermitted } from '../../api/permissions.svelte';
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

  const id = $props.id();
  const scope = getActionScope();
  const permitted = $derived(typeof permission === 'string' ? isPermitted(permission, scope()) : permission);
  // Most of what a tenant's user cannot do is the staff's work, and not a role that they could ask for.
  const isHidden = $derived(!permitted && session.isTenantUser);
  const reason = $derived(permitted ? blocked || undefined : t().notPermitted);
</script>

{#if !isHidden}
  <!-- A button with `disabled` takes no focus, so only a mouse could reveal its reason. -->
  <button type="button" class={{ primary }} aria-disabled={!!reason} aria-describedby={reason && id} title={reason} onclick={() => reason || onclick()}>
    {label}{dialog ? '…' : ''}
  </button>
  {#if reason}<span {id} class="reason small muted">{reason}</span>{/if}
{/if}
{#if open}{@render dialog?.(() => (open = false))}{/if}

<style>
  /* A toolbar shows a reason only if all its buttons are disabled; otherwise the tooltip, a tap or the focus reveals the reason. */
  :global(:is(td, td > .toolbar)) > .reason,
  :global(.reason) ~ .reason,
  :global(.page-header .toolbar:has(> button:enabled:not([aria-disabled='true']))) > .reason {
    display: none;
  }
  .reason {
    order: -1;
  }

  button:focus + .reason {
    display: inline !important;
    order: 0;
    white-space: normal;
  }
</style>
