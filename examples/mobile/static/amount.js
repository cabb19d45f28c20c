/** Reads an amount of money as a customer types it. */

/** A comma or a space is accepted only between groups of three digits, because `12,50` could mean 12.50 or 1,250. */
const AMOUNT = /^¥?\s*(\d+|\d{1,3}(?:[, ]\d{3})+)(?:[.。](\d*))?\s*元?$/;

/** Returns `{ amount }` with a decimal string, or `{ refusal }` with the message for the customer. */
export function readAmount(typed, currency) {
  const [, whole = "", fraction = ""] = AMOUNT.exec(typed.normalize("NFKC").replace(/\p{Cf}/gu, "").trim()) ?? [];
  if (!/[1-9]/.test(whole + fraction)) return { refusal: { key: "amountInvalid" } };

  const places = new Intl.NumberFormat("en", { style: "currency", currency }).resolvedOptions().maximumFractionDigits;
  if (fraction.length > places) return { refusal: { key: "amountTooPrecise", detail: places } };
  return { amount: whole.replace(/\D/g, "") + (fraction && `.${fraction}`) };
}
