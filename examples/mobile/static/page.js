/** The mobile bank's page. The URL's fragment selects the view. */
import { readAmount } from "./amount.js";
import { KINDS, REFUSALS, TEXTS } from "./texts.js";

const VIEWS = ["welcome", "home", "statement", "transfer", "confirmation", "receipt"];
/** The types of postings whose narrative a person has written. The bank's own narratives are technical, and only in English. */
const WRITTEN_BY_PEOPLE = ["deposit", "withdrawal", "transfer", "transfer_out", "transfer_in", "payment_out", "payment_in"];
const RETRY_MS = 1000;
const LATEST_ENTRIES = 3;
/** The transfer whose outcome is not known yet. It is stored with its idempotency key, so that it can be sent again after a reload. */
const PENDING = "pending-transfer";
/** The last transfer that the bank has accepted, with its state. */
const RECEIPT = "receipt";
const SYMBOLS = { in_transit: "…", completed: "✓", reversed: "✕" };

const element = (id) => document.getElementById(id);
const form = element("transfer");

let language = localStorage.getItem("language") ?? (navigator.language.startsWith("zh") ? "zh" : "en");
/** Undefined until the service has responded, and null if nobody is signed in. */
let customer;
let account, receipt, message;
/** The transfer that the confirmation shows: `{ from, key, transfer, maskedName }`. */
let draft;
let isWaiting = false;
/** The entries that have been loaded, and the cursor of the earlier ones. */
let statement = { entries: [] };

const translate = (pair) => pair[language === "zh" ? 1 : 0];
const text = (key, ...values) => translate(TEXTS[key]).replace(/\{(\d)\}/g, (_, index) => values[index]);
const locale = () => (language === "zh" ? "zh-CN" : "en-GB");
const grouped = (number) => number.replace(/\d{4}(?=\d)/g, "$& ");
const pause = () => new Promise((resolve) => setTimeout(resolve, RETRY_MS));
const isPending = () => sessionStorage.getItem(PENDING) !== null;
const date = (day) => new Date(day).toLocaleDateString(locale(), { dateStyle: "medium", timeZone: "UTC" });
const time = (at) => new Date(at).toLocaleString(locale(), { dateStyle: "medium", timeStyle: "medium" });

/** Formats a decimal string, which Intl does without converting it to a float. */
function money(amount, currency, signDisplay = "auto") {
  return new Intl.NumberFormat(locale(), { style: "currency", currency, currencyDisplay: "narrowSymbol", signDisplay }).format(amount);
}

function create(tag, ...children) {
  const node = document.createElement(tag);
  node.append(...children);
  return node;
}

function row(title, detail, amount, amountDetail = "") {
  return create("li", create("div", title, create("small", detail)), create("div", amount, create("small", amountDetail)));
}

function list(id, rows) {
  element(id).replaceChildren(...(rows.length ? rows : [create("li", create("small", text("none")))]));
}

/** The title is always the bank's type of posting. A payer writes the note, so the note must not pass for the bank's words. */
function entryRow({ day, at, kind, text: narrative, counterparty, posting, amount, balance }, isDetailed) {
  const isCredit = !amount.startsWith("-");
  const title = KINDS[kind === "transfer" ? `transfer_${isCredit ? "in" : "out"}` : kind] ?? KINDS.other;
  // The bank's unit does not know the names of another unit's customers.
  const saved = account.payees.find((payee) => payee.account === counterparty?.account);
  const party = counterparty && [counterparty.name ?? saved?.name, grouped(counterparty.account)].filter(Boolean).join(" ");
  const details = [
    party && text(isCredit ? "entryFrom" : "entryTo", party),
    WRITTEN_BY_PEOPLE.includes(kind) && narrative && text("entryNote", narrative),
    isDetailed ? text("entryBooked", date(day), time(at)) : date(day),
    isDetailed && `${text("reference")} ${posting}`,
  ];

  const node = row(translate(title), "", money(amount, account.currency, "always"), text("entryBalance", money(balance, account.currency)));
  node.classList.add("entry");
  node.lastChild.classList.toggle("credit", isCredit);
  node.append(create("div", ...details.filter(Boolean).map((detail) => create("small", detail))));
  Object.assign(node.dataset, { day, text: narrative, amount });
  return node;
}

function depositRow({ principal, currency, term }) {
  if (!term) return row(text("noticeDeposit"), "", money(principal, currency));
  return row(text("fixedTerm", term.months), text("matures", term.rate, date(term.matures)), money(principal, currency));
}

function loanRow({ principal, outstanding, currency, next, overdue, unpaid, instalments, is_credit_line: isCreditLine }) {
  let detail = "";
  if (overdue) detail = text("overdue", money(overdue.amount, currency), overdue.days);
  else if (next) detail = text("nextInstalment", money(next.amount, currency), date(next.due));

  const title = text(isCreditLine ? "creditLine" : "loan", money(principal, currency));
  const node = row(title, detail, money(outstanding, currency), isCreditLine ? text("drawn") : text("instalmentsLeft", unpaid, instalments));
  node.classList.toggle("overdue", Boolean(overdue));
  return node;
}

function payeeButton(payee) {
  const button = create("button", payee.name ?? payee.account);
  button.type = "button";
  button.onclick = () => {
    form.elements.to.value = payee.account;
    form.elements.name.value = payee.holder ?? "";
    form.elements.amount.focus();
  };
  return button;
}

function currentView() {
  if (!customer) return customer === null ? "welcome" : undefined;
  const view = location.hash.slice(1);
  if (view === "transfer" && draft) return "confirmation";
  const isAvailable = view === "receipt" ? receipt : account && ["statement", "transfer"].includes(view);
  return isAvailable ? view : "home";
}

function render() {
  document.documentElement.lang = locale();
  document.title = text("title");
  for (const node of document.querySelectorAll("[data-text]:not(li)")) node.textContent = text(node.dataset.text);
  element("sign-in").href = `sign-in?language=${language}`;
  element("message").hidden = !message;
  element("message").textContent = message ? text(message.key, message.detail) : "";
  element("message").classList.toggle("error", !["sending", "unavailable"].includes(message?.key));

  const view = currentView();
  for (const name of VIEWS) element(name).hidden = name !== view;
  for (const link of document.querySelectorAll("nav a")) link.ariaCurrent = String(link.hash === `#${view === "confirmation" ? "transfer" : view}`);
  for (const node of [element("summary"), element("sign-out"), document.querySelector("nav")]) node.hidden = !customer;
  element("slogan").hidden = view !== "welcome";
  for (const fieldset of document.querySelectorAll("fieldset")) fieldset.disabled = isWaiting;
  if (customer) renderCustomer();
}

function renderCustomer() {
  element("greeting").textContent = text("greeting", customer.name);
  list("deposits", customer.deposits.map(depositRow));
  list("loans", customer.loans.map(loanRow));
  if (!account) return;

  const option = ({ account: number }) => new Option(text("currentAccount", grouped(number)), number, false, number === account.account);
  element("account").replaceChildren(...customer.accounts.map(option));
  element("account").disabled = customer.accounts.length < 2;
  element("account").ariaLabel = text("account");
  element("balance").textContent = money(account.balance, account.currency);
  element("balance").dataset.amount = account.balance;
  element("available").hidden = account.available === account.balance;
  element("available").textContent = text("available", money(account.available, account.currency));
  element("payees").replaceChildren(...account.payees.map(payeeButton));
  list("latest", statement.entries.slice(0, LATEST_ENTRIES).map((entry) => entryRow(entry, false)));
  list("entries", statement.entries.map((entry) => entryRow(entry, true)));
  element("earlier").hidden = statement.next_before == null;
  element("first-entry").hidden = statement.next_before != null;
  if (draft) renderConfirmation();
  if (receipt) renderReceipt();
}

function renderConfirmation() {
  const { to, amount, currency, text: note } = draft.transfer;
  element("paying").textContent = money(amount, currency);
  const terms = [row(draft.maskedName ?? "", text("holder"), ""), row(grouped(to), text("payee"), "")];
  list("terms", note ? [...terms, row(note, text("sentNote"), "")] : terms);
  element("warning").hidden = isWaiting || !isPending();
}

function renderReceipt() {
  const { transfer, maskedName, state, reason, posting } = receipt;
  element("receipt").dataset.state = state;
  element("symbol").textContent = SYMBOLS[state];
  element("outcome").textContent = text(state);
  element("reason").textContent = reason ? text(REFUSALS[reason] ?? "rejected", reason) : "";
  element("paid").textContent = money(transfer.amount, transfer.currency);
  element("paid-to").textContent = text("paidTo", maskedName ?? "", grouped(transfer.to));
  element("posting").textContent = posting;
}

/** Repeats a request until the service has decided it, as while a data center fails over. */
async function request(path, options) {
  for (let wasRepeated = false; ; wasRepeated = true) {
    try {
      const response = await fetch(path, options);
      const { ok, status } = response;
      const isUndecided = response.headers.get("Idempotency-Outcome") === "unknown";
      if (status < 500 && status !== 429) return { ok, status, isUndecided, wasRepeated, body: await response.json() };
    } catch {
      // There was no valid response, so the request may or may not have run.
    }
    message ??= { key: "unavailable" };
    render();
    await pause();
  }
}

/** The bank's own explanation is for programmers, and only in English. */
function refusal({ code }) {
  return { key: REFUSALS[code] ?? "rejected", detail: code };
}

/** The number of the latest call of `load`. An earlier call that finishes later must not show its older data. */
let latestLoad = 0;

async function load() {
  const number = ++latestLoad;
  document.body.ariaBusy = "true";
  const holdings = await request("api/customer");
  const accounts = holdings.ok ? holdings.body.accounts : [];
  const selected = accounts.find((candidate) => candidate.account === element("account").value) ?? accounts[0];
  const newest = selected && (await request(`api/accounts/${selected.account}/statement`));
  if (number !== latestLoad) return;

  if (message?.key === "unavailable") message = undefined;
  const failed = [holdings, newest].find((response) => response && !response.ok);
  if (failed && failed.status !== 401) message = refusal(failed.body);
  customer = failed ? null : holdings.body;
  account = selected;
  statement = newest?.ok ? newest.body : { entries: [] };
  document.body.ariaBusy = "false";
  render();
}

async function loadEarlier() {
  const shown = statement;
  const { ok, status, body } = await request(`api/accounts/${account.account}/statement?before=${shown.next_before}`);
  // A reload or a second tap has replaced the entries that this page continues.
  if (statement !== shown) return;

  message = ok || status === 401 ? undefined : refusal(body);
  if (status === 401) customer = null;
  if (ok) statement = { ...body, entries: [...shown.entries, ...body.entries] };
  render();
}

/** Sends a request while the form and the confirmation are disabled. */
async function waitFor(path, options) {
  isWaiting = true;
  render();
  const response = await request(path, options);
  isWaiting = false;
  message = undefined;
  return response;
}

/** Asks the bank who holds the account in the form, and shows the confirmation. No money moves. */
async function prepare() {
  const { amount, refusal: mistake } = readAmount(form.elements.amount.value, account.currency);
  if (mistake) {
    message = mistake;
    return render();
  }

  const transfer = { ...Object.fromEntries(new FormData(form)), amount, currency: account.currency };
  const from = account.account;
  const response = await waitFor(`api/payee?${new URLSearchParams({ account: transfer.to, name: transfer.name })}`);
  if (response.ok && response.body.account === from) {
    message = { key: "ownAccount" };
  } else if (response.ok) {
    draft = { from, key: crypto.randomUUID(), transfer: { ...transfer, to: response.body.account }, maskedName: response.body.masked_name };
  } else if (response.status === 401) {
    customer = null;
    message = { key: "signedOut" };
  } else {
    message = refusal(response.body);
  }
  render();
}

/** Sends the confirmed transfer, always with the same idempotency key, until the bank has accepted or refused it. */
async function send() {
  const sent = draft;
  const isResumed = isPending();
  sessionStorage.setItem(PENDING, JSON.stringify(sent));
  message = { key: "sending" };

  const headers = { "Content-Type": "application/json", "Idempotency-Key": sent.key };
  const response = await waitFor(`api/accounts/${sent.from}/transfers`, { method: "POST", headers, body: JSON.stringify(sent.transfer) });
  // The refusal of a repeated request may say nothing about the earlier attempts.
  const hasEarlierAttempt = response.wasRepeated || isResumed;
  if (response.status === 401) customer = null;
  if (response.status === 401 && hasEarlierAttempt) {
    message = { key: "signInToResume" };
    return render();
  }

  sessionStorage.removeItem(PENDING);
  draft = undefined;
  if (response.ok) {
    form.reset();
    follow({ ...sent, ...response.body });
    location.hash = "receipt";
  } else if (response.status === 401) {
    message = { key: "signedOut" };
  } else {
    message = response.isUndecided && hasEarlierAttempt ? { key: "outcomeUnknown" } : refusal(response.body);
  }
  render();
}

/** Makes `accepted` the receipt, and follows the transfer until it has arrived or has come back. */
async function follow(accepted) {
  receipt = accepted;
  sessionStorage.setItem(RECEIPT, JSON.stringify(accepted));
  while (receipt === accepted && accepted.state === "in_transit") {
    const response = await request(`api/accounts/${accepted.from}/transfers/${accepted.posting}`);
    if (response.ok && response.body.state === "in_transit") {
      await pause();
      continue;
    }

    if (response.ok) Object.assign(accepted, response.body);
    else if (response.status !== 401) message = refusal(response.body);
    render();
    // A returned transfer changes the balance.
    return load();
  }
}

/** Returns the transfer that is stored under `name`, unless another customer has signed in since. */
function stored(name) {
  const entry = JSON.parse(sessionStorage.getItem(name));
  if (customer.accounts.some((candidate) => candidate.account === entry?.from)) return entry;
  sessionStorage.removeItem(name);
  return undefined;
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  prepare();
});
element("send").addEventListener("click", send);
element("earlier").addEventListener("click", loadEarlier);
element("cancel").addEventListener("click", () => {
  message = isPending() ? { key: "outcomeUnknown" } : undefined;
  sessionStorage.removeItem(PENDING);
  draft = undefined;
  render();
});
element("account").addEventListener("change", () => {
  if (!isPending()) draft = undefined;
  load();
});
element("sign-out").addEventListener("click", async () => {
  await request("sign-out", { method: "POST" });
  location.assign("./");
});
element("language").addEventListener("click", () => {
  language = language === "zh" ? "en" : "zh";
  localStorage.setItem("language", language);
  render();
});
addEventListener("hashchange", () => {
  if (message?.key !== "sending") message = undefined;
  if (!isPending()) draft = undefined;
  render();
  load();
});

// A sign-in that has failed returns with the reason in the fragment.
if (["#signInFailed", "#notConfigured"].includes(location.hash)) message = { key: location.hash.slice(1) };
render();
await load();
if (customer) {
  const accepted = stored(RECEIPT);
  if (accepted) follow(accepted);

  // Only the customer sends a transfer again: the customer may have paid in another way since.
  draft = stored(PENDING);
  if (draft) location.hash = "transfer";
  render();
}
