/** Finds untranslated text on a Chinese page. */

/** Three words in a row, or two that begin a sentence. Parts of names, such as `emei/cards`, are not words. */
const SENTENCE = /(?<![\w./@=-])([A-Za-z]+,? [A-Za-z]+|[A-Z][a-z]+) [a-z]{2,}(?![\w/@=-])/;

/** Commands, and what a message quotes, are the same in every language. */
const LITERAL = /`[^`]*`|\bdujiang [ -~]*/g;

/** Runs in the page. Returns what a user can read or hear, except code and data that is marked `translate="no"`. */
function readableTexts() {
  return [...document.body.querySelectorAll('*')]
    .filter((element) => element.translate !== false && !element.closest('code, pre, textarea, style'))
    .filter((element) => (element.closest('select') ?? element).checkVisibility())
    .flatMap((element) => [
      ...[...element.childNodes].filter((node) => node.nodeType === Node.TEXT_NODE).map((node) => node.data),
      ...['title', 'aria-label', 'placeholder', 'alt'].map((name) => element.getAttribute(name) ?? ''),
    ]);
}

export const isEnglish = (text) => SENTENCE.test(text.replace(LITERAL, '…'));

export async function englishSentences(page) {
  // The body is busy while the catalog loads.
  await page.locator('body[aria-busy=false]').waitFor();
  return [...new Set(await page.evaluate(readableTexts))].filter(isEnglish);
}
