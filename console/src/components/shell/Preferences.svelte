<!-- Language and theme toggles. -->
<script lang="ts">
  import { language, t } from '../../i18n/index.svelte';
  import { theme } from '../../theme.svelte';

  const other = $derived(language.current === 'en' ? ({ code: 'zh', name: '中文' } as const) : ({ code: 'en', name: 'English' } as const));
</script>

<button class="quiet" type="button" lang={other.code} onclick={() => (language.current = other.code)}>{other.name}</button>
<button
  class="quiet"
  type="button"
  aria-label={theme.current === 'light' ? t().dark : t().light}
  title={theme.current === 'light' ? t().dark : t().light}
  onclick={() => (theme.current = theme.current === 'light' ? 'dark' : 'light')}
>
  <svg width="14" height="14" viewBox="0 0 14 14" aria-hidden="true">
    <circle cx="7" cy="7" r="5.5" />
    <path d="M7 1.5a5.5 5.5 0 0 1 0 11Z" />
  </svg>
</button>

<style>
  svg {
    display: block;
    margin: 2px 0;
  }

  circle {
    fill: none;
    stroke: currentcolor;
    stroke-width: 1.5;
  }

  path {
    fill: currentcolor;
  }
</style>
