// The frame of the page: navigation, the token, and the notice about outdated data.

import { query, route, token, useLive, useWindow } from "./api.js";
import { faults } from "./causes.js";
import { Cluster } from "./cluster.js";
import { History } from "./history.js";
import { Keys } from "./keys.js";
import { count, html, link, Time } from "./parts.js";
import { Services } from "./services.js";
import { Tables } from "./tables.js";

const { useEffect, useRef } = preactHooks;

const VIEWS = new Map([
  ["cluster", ["Cluster", Cluster]],
  ["services", ["Services", Services]],
  ["history", ["History", History]],
  ["keys", ["Keys and locks", Keys]],
  ["tables", ["Tables", Tables]],
]);

function Token() {
  function submit(event) {
    event.preventDefault();
    token.set(new FormData(event.target).get("secret").trim());
    location.reload(); // nothing that the previous token could read stays on the page
  }
  return html`<details>
    <summary>${token.get() ? "Change token" : "Enter token"}</summary>
    <form onSubmit=${submit}>
      <label
        >Access token (leave empty for none)<input name="secret" type="password" autocomplete="off"
      /></label>
      <button>Use token</button>
    </form>
  </details>`;
}

/** Returns the reason why the page may not show the present state, if there is one. */
function notice({ data, error, received }) {
  if (error?.status === 403) return `Access denied: ${error.message}. Enter a valid token.`;
  if (error && !data) return `No data yet. ${error.message}`;
  if (error)
    return html`This page is out of date. Last update: <${Time} ms=${received} />. ${error.message}`;
  if (data && !data.leader && !data.serverless)
    return "There is no leader. Writes are unavailable, and service health may be stale.";
}

function Datacenters({ names, chosen, view }) {
  const choose = (event) => (location.hash = `#/${view}${query({ dc: event.target.value })}`);
  return html`<select aria-label="Data centre" value=${chosen} onChange=${choose}>
    ${names.map((name) => html`<option>${name}</option>`)}
  </select>`;
}

function App() {
  const { view, ...parameters } = useWindow("hashchange", route);
  const [title, View] = VIEWS.get(view) ?? VIEWS.get("cluster");
  const live = useLive("overview");
  const datacenters = useLive("catalog/datacenters", { dc: "" }, { every: 60 }).data ?? [];
  const [overview, outdated, main] = [live.data, notice(live), useRef()];
  const problems = overview && faults(overview).length;
  useEffect(() => {
    document.title = `${problems ? `(${problems}) ` : ""}${title} · catalog`;
  }, [title, problems]);
  useEffect(() => {
    // The link that had the focus may have gone with the previous view.
    if (overview && document.activeElement === document.body) main.current.focus();
  }, [view, parameters.name, parameters.prefix]);
  const tab = ([name, [label]]) =>
    html`<a href=${link(name)} aria-current=${label === title && "page"}>${label}</a>`;
  return html`<header>
      <span class="brand"><img src="icon.svg" alt="" />catalog</span>
      <nav aria-label="Views">${[...VIEWS].map(tab)}</nav>
      <span role="status">
        ${problems > 0 && html`<a class="pill ${overview.problems[0].status}" href=${link("cluster")}>${count(problems, "problem")}</a>`}
      </span>
      ${datacenters.length > 1 && html`<${Datacenters} names=${datacenters} chosen=${parameters.dc ?? overview?.datacenter} view=${view} />`}
      ${overview && !outdated && html`<span class="faint">Live from ${overview.agent}</span>`}
      <${Token} />
    </header>
    <div id="notice" role="alert">
      ${outdated && html`<p class="notice critical">${outdated}</p>`}
    </div>
    <main ref=${main} tabindex="-1" class=${live.error ? "outdated" : ""}>
      ${parameters.name ? html`<h1>${parameters.name}</h1>` : html`<h1 class="unseen">${title}</h1>`}
      ${overview && html`<${View} overview=${overview} datacenters=${datacenters} parameters=${parameters} />`}
    </main>`;
}

preact.render(html`<${App} />`, document.getElementById("app"));
