<!-- A long read-only value with a copy button. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';

  let { label, value }: { label: string; value: string } = $props();

  let input: HTMLInputElement;
  let copied = $state(false);

  async function copy() {
    // The selection allows manual copying if the clipboard is unavailable.
    input.select();
    copied = await navigator.clipboard?.writeText(value).then(
      () => true,
      () => false,
    );
  }
</script>

<label>{label} <input readonly {value} bind:this={input} onfocus={() => input.select()} /></label>
<p class="more"><button type="button" onclick={copy}>{copied ? t().copied : t().copy}</button></p>
