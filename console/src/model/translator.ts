/**
 * Translates text from the server (ADR 0122). As in gettext, a message is identified by its English template, such as
 * `pool {0} is full`. Matching the text against the templates yields the message and its parameters.
 */

/**
 * Translations by template; `null` marks a literal that is not a message. A translation inserts a parameter with `{0}`,
 * or with `{0:term}` if it is a word of the API, such as a kind or a state, rather than a name that a user chose.
 */
export type Catalog = Record<string, string | null>;

interface Template {
  /** The text before, between and after the parameters. */
  literals: string[];
  weight: number;
  translation: string;
}

/** One way to read a text. The one whose templates account for the most characters wins. */
interface Reading {
  text: string;
  weight: number;
  /** Whether no English prose remains. */
  complete: boolean;
}

export const PLACEHOLDER = /\{(\d+)(:term)?\}/g;

/** The server joins messages with these, from the loosest to the tightest. */
const SEPARATORS = Object.entries({ '; ': '；', '. ': '。', ': ': '：', ', ': '，' });
const CLAUSE_BOUNDARY = /[;:] /;
const QUOTED = /^("([^"\\]|\\.)*"|`[^`]*`)$/;
const PROSE = /(^|\s)[A-Za-z]+ [a-z]+\b/;

/** A shorter template, such as `{0} of {1}`, also matches sentences that it did not produce. */
const DISTINCTIVE_WEIGHT = 16;
/** Messages quote user input, so the search is bounded. A line that exceeds a bound stays in English. */
const STEPS_MAX = 20_000;
const LINE_LENGTH_MAX = 4_000;
const CACHE_SIZE_MAX = 2_000;

const verbatim = (text: string): Reading => ({ text, weight: 0, complete: QUOTED.test(text) || !PROSE.test(text) });

function* positions(text: string, part: string) {
  for (let at = text.indexOf(part); at >= 0; at = text.indexOf(part, at + 1)) yield at;
}

/** The search for the best reading of one line. */
class Search {
  readonly #readings = new Map<string, Reading>();
  #steps = 0;

  constructor(
    private readonly templates: Template[],
    private readonly term: (word: string) => string,
  ) {}

  get isExhausted() {
    return this.#steps > STEPS_MAX;
  }

  read(text: string): Reading {
    let best = this.#readings.get(text);
    if (best) return best;

    best = verbatim(text);
    // Names and numbers contain no space, so they are never translated.
    if (!text.includes(' ') || QUOTED.test(text) || this.isExhausted) return best;

    for (const reading of [...this.#asList(text), ...this.#asMessage(text)]) if (reading.weight > best.weight) best = reading;
    this.#readings.set(text, best);
    return best;
  }

  *#asList(text: string): Generator<Reading> {
    for (const [separator, translated] of SEPARATORS) {
      for (const at of positions(text, separator)) {
        this.#steps++;
        const head = this.read(text.slice(0, at));
        const tail = this.read(text.slice(at + separator.length));
        yield { text: head.text + translated + tail.text, weight: head.weight + tail.weight, complete: head.complete && tail.complete };
      }
    }
  }

  *#asMessage(text: string): Generator<Reading> {
    for (const { literals, weight, translation } of this.templates) {
      const [first = '', ...rest] = literals;
      if (!text.startsWith(first) || !text.endsWith(rest.at(-1) ?? '')) continue;

      for (const values of this.#parameters(text.slice(first.length), rest)) {
        const parameters = values.map((value, index) => (/["`]$/.test(literals[index]!) ? { ...verbatim(value), complete: true } : this.read(value)));
        const isPlausible = ({ complete }: Reading, index: number) => {
          if (/(: |[("`])$/.test(literals[index]!)) return true;
          const isLast = index === values.length - 1 && rest.at(-1) === '';
          if (CLAUSE_BOUNDARY.test(values[index]!) && !QUOTED.test(values[index]!)) return complete && (isLast || literals[index] !== '');
          return complete || weight >= DISTINCTIVE_WEIGHT;
        };
        if (!parameters.every(isPlausible)) continue;

        yield {
          text: translation.replace(PLACEHOLDER, (_, index, isTerm) => (isTerm ? this.term : String)(parameters[index]!.text)),
          weight: parameters.reduce((sum, parameter) => sum + parameter.weight, weight),
          complete: parameters.every(({ complete }) => complete),
        };
      }
    }
  }

  /** Every way to divide `text` into parameters, each followed by its literal. */
  *#parameters(text: string, [literal, ...rest]: string[]): Generator<string[]> {
    this.#steps++;
    if (this.isExhausted) return;

    if (literal === undefined) {
      if (text === '') yield [];
    } else if (rest.length === 0) {
      if (text.endsWith(literal)) yield [text.slice(0, text.length - literal.length)];
    } else {
      for (const at of positions(text, literal)) {
        for (const others of this.#parameters(text.slice(at + literal.length), rest)) yield [text.slice(0, at), ...others];
      }
    }
  }
}

/** Returns a function that translates a text. What no template matches, such as an error of PostgreSQL, is kept. */
export function translator(catalog: Catalog, term: (word: string) => string): (text: string) => string {
  const cache = new Map<string, string>();
  const templates = Object.entries(catalog).flatMap(([template, translation]) => {
    const literals = template.split(/\{\d+\}/);
    return translation === null ? [] : [{ literals, weight: literals.join('').length, translation }];
  });

  function translateLine(line: string): string {
    const candidates = templates.filter(({ literals }) => literals.every((literal) => line.includes(literal)));
    const search = new Search(candidates, term);
    const reading = line.length <= LINE_LENGTH_MAX && search.read(line);
    if (reading && !search.isExhausted) return reading.text;

    const clauses = line.split('; ');
    return clauses.length > 1 ? clauses.map(translateLine).join('；') : line;
  }

  return (text) => {
    if (Object.hasOwn(catalog, text)) return catalog[text] ?? text;
    if (cache.size > CACHE_SIZE_MAX) cache.clear();
    if (!cache.has(text)) cache.set(text, text.replace(/\S.*/g, translateLine));
    return cache.get(text)!;
  };
}
