<!-- A number within limits. Unlike the browser's own input, it accepts full-width digits, separators and 万. -->
<script lang="ts">
  import type { HTMLInputAttributes } from 'svelte/elements';
  import { t } from '../../i18n/index.svelte';
  import { readDecimal } from '../../model/typed';
  import ParsedInput from './ParsedInput.svelte';

  interface Props extends Omit<HTMLInputAttributes, 'value' | 'min' | 'max'> {
    value: number | null | undefined;
    min?: number | undefined;
    max?: number | undefined;
    allowsFraction?: boolean;
  }

  let { value = $bindable(), min, max, allowsFraction = false, ...attributes }: Props = $props();

  function read(text: string): number | undefined {
    const decimal = readDecimal(text);
    return decimal === undefined ? undefined : Number(decimal);
  }

  function objection(number: number | undefined) {
    const isAllowed = number !== undefined && (allowsFraction || Number.isSafeInteger(number)) && number >= (min ?? number) && number <= (max ?? number);
    return !isAllowed && t().inputs.number(allowsFraction, min, max);
  }
</script>

<ParsedInput inputmode={allowsFraction ? 'decimal' : 'numeric'} {...attributes} {read} format={String} {objection} bind:value />
