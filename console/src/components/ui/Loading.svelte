<!-- A loading indicator. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';
</script>

<p class="empty">{t().loading}</p>

<style>
  /* The delay avoids flicker on fast responses. */
  p {
    animation: appear 0s 0.6s both;
  }

  @keyframes appear {
    from {
      visibility: hidden;
    }
  }
</style>
