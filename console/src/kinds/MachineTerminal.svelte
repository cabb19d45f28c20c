<!-- A dialog with a root shell in a machine. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import type { TerminalState } from '../components/cloud/terminal';
  import Dialog from '../components/ui/Dialog.svelte';
  import { t } from '../i18n/index.svelte';
  import { withNames } from '../model/scope';

  let { name, onclose }: { name: string; onclose: () => void } = $props();

  let screen = $state<HTMLElement>();
  let connection = $state<TerminalState>('connecting');

  onMount(() => {
    let close: (() => void) | undefined;
    import('../components/cloud/terminal')
      .then(({ openTerminal }) => {
        if (screen) close = openTerminal(screen, name, t().terminal.input, (next) => (connection = next));
      })
      .catch(() => (connection = 'failed'));
    return () => close?.();
  });
</script>

<Dialog title="{t().terminal.title} {withNames(name)}" wide {onclose}>
  <div class="screen" translate="no" bind:this={screen}></div>
  <p role="status" class="small muted">{t().terminal.states[connection]}</p>
  <div class="actions"><button type="button" onclick={onclose}>{t().close}</button></div>
</Dialog>

<style>
  .screen {
    height: 60vh;
    margin-bottom: var(--s2);
    overflow: hidden;
    border: var(--s2) solid #000;
    border-radius: var(--radius);
    background: #000;
  }
</style>
