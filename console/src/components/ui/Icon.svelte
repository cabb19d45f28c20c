<!-- A decorative line icon. -->
<script lang="ts" module>
  const PATHS: Record<string, string> = {
    overview: 'M2 7.5 8 2l6 5.5V14h-4v-4H6v4H2Z',
    alerts: 'M2.5 12h11L12 9.5V6a4 4 0 0 0-8 0v3.5ZM6.5 14.5h3',
    operations: 'M2.5 2.5h11v11h-11ZM5.5 8l2 2 3-4',
    explore: 'M1.5 8h3l2-5 3 10 2-5h3',
    workloads: 'M8 1.5 14 4.5v7l-6 3-6-3v-7ZM2 4.5l6 3 6-3M8 7.5v7',
    infrastructure: 'M2 2.5h12v4.5H2ZM2 9h12v4.5H2ZM4.5 4.75h1M4.5 11.25h1',
    storage: 'M2.5 4a5.5 2 0 0 0 11 0 5.5 2 0 0 0-11 0v8a5.5 2 0 0 0 11 0V4M2.5 8a5.5 2 0 0 0 11 0',
    networking: 'M6 2h4v3H6ZM1.5 11h4v3h-4ZM10.5 11h4v3h-4ZM8 5v3M3.5 11V8h9v3',
    integration: 'M2 5h11l-3-3M14 11H3l3 3',
    delivery: 'M14 2 2 7l5 2 2 5ZM7 9l7-7',
    architecture: 'M2 6l6-4 6 4ZM2 14h12M4 8.5v3M8 8.5v3M12 8.5v3',
    organization: 'M5.5 5a2.5 2.5 0 0 0 5 0 2.5 2.5 0 0 0-5 0M2.5 14a5.5 4 0 0 1 11 0',
    catalog: 'M2 2h5v5H2ZM9 2h5v5H9ZM2 9h5v5H2ZM9 9h5v5H9Z',
    security: 'M8 1.5l5.5 2V8c0 3-2.5 5.5-5.5 6.5C5 13.5 2.5 11 2.5 8V3.5Z',
    reports: 'M3 1.5h7l3 3v10H3ZM5.5 8h5M5.5 11h5',
    other: 'M3 8h1M7.5 8h1M12 8h1',
    search: 'M2.5 7a4.5 4.5 0 0 0 9 0 4.5 4.5 0 0 0-9 0M10.5 10.5 14 14',
    chevron: 'M6.5 5l3 3-3 3',
  };
</script>

<script lang="ts">
  let { name }: { name: string } = $props();
</script>

<svg width="16" height="16" viewBox="0 0 16 16" aria-hidden="true"><path d={PATHS[name]} /></svg>

<style>
  svg {
    flex: none;
    fill: none;
    stroke: currentcolor;
    stroke-linecap: round;
    stroke-linejoin: round;
    stroke-width: 1.3;
  }
</style>
