/** Connects xterm.js to a machine's shell. This module is loaded when the first terminal opens. */
import { Terminal } from '@xterm/xterm';
import '@xterm/xterm/css/xterm.css';
import { apiPath, credentials } from '../../api/http';

export type TerminalState = 'connecting' | 'open' | 'closed' | 'failed';

/** Upper bounds for a character at the font size below. */
const CELL = { width: 8.7, height: 19 };
const FONT_SIZE = 14;

/** Opens the terminal with constructed style sheets in place of its `<style>` elements, which the Content Security Policy forbids. */
function openWithStyleSheets(terminal: Terminal, parent: HTMLElement): CSSStyleSheet[] {
  const sheets: CSSStyleSheet[] = [];
  const create = document.createElement.bind(document);
  function substitute(tag: string) {
    if (tag !== 'style') return create(tag);
    const sheet = new CSSStyleSheet();
    sheets.push(sheet);
    return Object.defineProperty(create('template'), 'textContent', { set: (rules: string) => sheet.replaceSync(rules) });
  }

  Reflect.set(document, 'createElement', substitute);
  try {
    terminal.open(parent);
  } finally {
    Reflect.deleteProperty(document, 'createElement');
  }
  document.adoptedStyleSheets = [...document.adoptedStyleSheets, ...sheets];
  return sheets;
}

/** Fills `parent` with a terminal. Returns a function that ends the shell. */
export function openTerminal(parent: HTMLElement, machine: string, label: string, onstate: (state: TerminalState) => void): () => void {
  const cols = Math.floor(parent.clientWidth / CELL.width);
  const rows = Math.floor(parent.clientHeight / CELL.height);
  Terminal.strings.promptLabel = label;
  const terminal = new Terminal({ cols, rows, fontSize: FONT_SIZE, fontFamily: 'monospace' });
  const sheets = openWithStyleSheets(terminal, parent);

  const url = `${location.origin.replace('http', 'ws')}${apiPath('machines', machine, 'terminal')}?columns=${cols}&rows=${rows}`;
  const socket = new WebSocket(url, ['terminal.dujiang', credentials.csrf]);
  const isOpen = () => socket.readyState === WebSocket.OPEN;
  socket.binaryType = 'arraybuffer';
  socket.onclose = () => onstate('failed');
  socket.onopen = () => {
    socket.onclose = () => onstate('closed');
    onstate('open');
    terminal.focus();
  };

  // A text message marks the end of the output.
  socket.onmessage = ({ data }) => (typeof data === 'string' ? socket.close() : terminal.write(new Uint8Array(data)));
  terminal.onData((text) => socket.send(new TextEncoder().encode(text)));
  // Once the shell has ended, Tab and Escape work as elsewhere.
  terminal.attachCustomKeyEventHandler(isOpen);

  return () => {
    socket.close();
    terminal.dispose();
    document.adoptedStyleSheets = document.adoptedStyleSheets.filter((sheet) => !sheets.includes(sheet));
  };
}
