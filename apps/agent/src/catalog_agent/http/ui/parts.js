// Small components that several views use. Preact renders all values as text, never as markup.

import { query, route } from "./api.js";
import { splitCause } from "./causes.js";

export const html = htm.bind(preact.h);
const { useState } = preactHooks;

export const PAGE = 50; // rows that a list shows at first
const SIGNS = { passing: "✓", warning: "!", critical: "✕" };
const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const DAY = new Intl.DateTimeFormat(undefined, { dateStyle: "medium" });

export const link = (view, parameters) => `#/${view}${query({ dc: route().dc, ...parameters })}`;
export const count = (n, noun) => `${n.toLocaleString()} ${noun}${n === 1 ? "" : "s"}`;
export const worst = (has) => ["critical", "warning"].find(has) ?? "passing";

export function endpoint(host, port) {
  if (!port) return host;
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

/** A status as a sign, so that it does not depend on colour alone. */
export function Sign({ status }) {
  if (!status) return html`<span class="sign" aria-hidden="true">•</span>`;
  return html`<span class="sign ${status}" role="img" aria-label=${status} title=${status}
    >${SIGNS[status]}</span
  >`;
}

/** A time in the user's time zone, with the date unless it is today. */
export function Time({ ms }) {
  const time = new Date(ms);
  if (isNaN(time)) return "–";
  const day = DAY.format(time) === DAY.format() ? "" : `${DAY.format(time)}, `;
  return html`<time datetime=${time.toISOString()} title=${time.toString()}
    >${day}${CLOCK.format(time)}</time
  >`;
}

export const Tags = ({ tags }) => tags.map((tag) => html`<span class="tag">${tag}</span>`);

export function Panel({ title, aside, children }) {
  return html`<section aria-label=${title}>
    <header>
      <h2>${title}</h2>
      <span class="faint">${aside}</span>
    </header>
    ${children}
  </section>`;
}

/** Shows the error of a query, and what the child function makes of its data. */
export function Loaded({ live: { data, error }, children }) {
  return html` ${error && html`<p class="notice critical" role="alert">${withCode(error.message)}</p>`}
  ${data === undefined ? !error && html`<p class="faint">Loading…</p>` : children(data)}`;
}

/** A table; `cells` returns the cells of a row. Long tables grow on request. */
export function Table({ columns, rows, cells, empty, first = PAGE }) {
  const [shown, setShown] = useState(first);
  if (!rows.length) return html`<p class="faint">${empty}</p>`;
  const row = (item) =>
    cells(item).map((cell, at) => html`<td data-label=${columns[at]}><div>${cell}</div></td>`);
  return html`<table>
      <thead>
        <tr>
          ${columns.map((name) => html`<th scope="col">${name}</th>`)}
        </tr>
      </thead>
      <tbody>
        ${rows.slice(0, shown).map(
          (item) =>
            html`<tr>
              ${row(item)}
            </tr>`,
        )}
      </tbody>
    </table>
    ${rows.length > shown && html`<${More} onClick=${() => setShown(shown * 4)} />`}`;
}

export const More = ({ onClick }) => html`<p><button onClick=${onClick}>Show more</button></p>`;

/** A form whose fields become parameters in the address, so that a search can be shared. */
export function Search({ children }) {
  function submit(event) {
    event.preventDefault();
    const { view, ...parameters } = route();
    const fields = Object.fromEntries(new FormData(event.currentTarget));
    location.hash = link(view, { ...parameters, ...fields });
  }
  return html`<form role="search" onSubmit=${submit} onChange=${submit}>
    ${children}<button>Apply</button>
  </form>`;
}

/** A field of `Search`. Typing is not disturbed by updates of the page. */
export function Field({ label, name, ...rest }) {
  const input = preactHooks.useRef();
  const value = route()[name] ?? "";
  preactHooks.useLayoutEffect(() => void (input.current.value = value), [value]);
  return html`<label>${label}<input type="search" ref=${input} name=${name} ...${rest} /></label>`;
}

/** Shows the parts of a text that are in backticks as code. */
export const withCode = (text = "") =>
  text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

/** An event or a problem with its cause; it links to its subject. */
export function Finding({ status, text, cause, service, node }) {
  const target = service ? link("services", { name: service }) : node && link("history", { node });
  const [reason, details] = splitCause(cause);
  return html`<div class="finding">
    <${Sign} status=${status} />
    <div>
      ${target ? html`<a href=${target}>${withCode(text)}</a>` : html`<b>${withCode(text)}</b>`}
      ${cause && html`<span class="cause">: ${withCode(reason)}</span>`}
      ${details && html`<small class="faint">${details}</small>`}
    </div>
  </div>`;
}
