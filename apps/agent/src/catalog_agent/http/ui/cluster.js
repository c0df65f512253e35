// The cluster view: problems first, then the map, the servers, the latest events and the nodes.

import { useLive } from "./api.js";
import { faults, inContext } from "./causes.js";
import { NodeMap } from "./map.js";
import { count, Finding, html, link, Loaded, More, Panel, Sign, Table, Time } from "./parts.js";

const PROBLEMS_SHOWN = 6;
const ELECTION_SHOWN_MS = 30_000;

export function Problems({ problems, services, children }) {
  const [all, setAll] = preactHooks.useState(false);
  const groups = faults({ problems, services });
  if (!groups.length) return null;
  const shown = all ? groups : groups.slice(0, PROBLEMS_SHOWN);
  const fault = (group) =>
    html`<li class="notice fault ${group[0].status}">
      ${group.map((problem) => html`<${Finding} ...${problem} />`)}
    </li>`;
  return html`<${Panel} title="Needs attention">
    <ul>
      ${shown.map(fault)}
    </ul>
    ${children} ${shown.length < groups.length && html`<${More} onClick=${() => setAll(true)} />`}
  <//>`;
}

/** Warns if so many voters have failed that the others are a bare majority. */
function Majority({ overview: { servers, leader } }) {
  const voters = servers.filter((server) => server.voter);
  const alive = voters.filter((server) => !["failed", "left"].includes(server.role)).length;
  if (!leader || alive === voters.length || alive !== Math.floor(voters.length / 2) + 1) return null;
  return html`<p class="notice warning">
    <b>Only ${alive} of ${voters.length} voting servers are alive.</b> If one more fails, the cluster loses quorum and cannot accept writes.
  </p>`;
}

function Figures({ overview: { nodes, services, problems, leader, term, failure_tolerance } }) {
  // The built-in service lists the servers, which have figures of their own.
  const registered = services.filter((service) => service.name !== "consul");
  const sum = (status) => registered.reduce((total, service) => total + service[status], 0);
  const share = (part, all) =>
    html`<span class=${part < all ? "warning" : ""}
      >${part.toLocaleString()} of ${all.toLocaleString()}</span
    >`;
  const troubled = new Set(problems.map((problem) => problem.service));
  const figures = {
    [term ? `Leader in term ${term}` : "Leader"]: leader ?? "none",
    ...(failure_tolerance !== null && {
      "Failure tolerance": html`<span class=${failure_tolerance ? "" : "warning"}>${failure_tolerance}</span>`,
    }),
    "Healthy nodes": share(
      nodes.filter((node) => node.status === "passing").length,
      nodes.length,
    ),
    "Healthy services": share(
      registered.filter((service) => !service.cause && !troubled.has(service.name)).length,
      registered.length,
    ),
    "Passing instances": share(sum("passing"), sum("passing") + sum("warning") + sum("critical")),
  };
  return html`<dl class="figures">
    ${Object.entries(figures).map(
      ([name, value]) =>
        html`<div>
          <dt>${name}</dt>
          <dd>${value}</dd>
        </div>`,
    )}
  </dl>`;
}

function Servers({ overview: { servers, raft_event, events, time_ms, operator } }) {
  const change = time_ms - raft_event?.time_ms < ELECTION_SHOWN_MS && inContext(raft_event, events);
  const ago = (seconds) =>
    seconds < 1 ? `${Math.round(seconds * 1000)} ms ago` : `${Math.round(seconds)} s ago`;
  const cells = ({ name, role, term, lag, contact }) => [
    name,
    html`<span class="pill ${role}">${role}</span>`,
    term ?? "–",
    lag === null || role === "leader" ? "–" : `${lag} ${lag === 1 ? "entry" : "entries"}`,
    contact === null || role === "leader" ? "–" : ago(contact),
  ];
  return html`<${Panel} title="Servers" aside=${servers.length > 0 && !operator && "Viewing lag requires operator:read"}>
    <div role="status">
      ${change && html`<p class="faint">Latest change: at <${Time} ms=${change.time_ms} /> ${change.text}${change.cause && `; ${change.cause}`}.</p>`}
    </div>
    <${Table}
      columns=${["Server", "Role", "Term", "Lag", "Last contact"]}
      rows=${servers}
      cells=${cells}
      empty="No servers are visible."
    />
  <//>`;
}

function Nodes({ nodes }) {
  const cells = (row) => [
    html`<${Sign} status=${row.status} />
      <a href=${link("history", { node: row.name })}>${row.name}</a>`,
    html`<code>${row.endpoint}</code>`,
    row.role,
    row.health || "no agent",
    row.version ?? "–",
    row.started_ms ? html`<${Time} ms=${row.started_ms} />` : "–",
    html`<a href=${link("services", { filter: `Node.Node == ${JSON.stringify(row.name)}` })}
      >Instances</a
    >`,
  ];
  return html`<${Panel} title="Nodes" aside=${count(nodes.length, "node")}>
    <${Table}
      columns=${["Node", "Address", "Role", "Agent", "Version", "Started", "Services"]}
      rows=${nodes}
      cells=${cells}
      first=${20}
      empty="No nodes are visible."
    />
  <//>`;
}

function OtherDatacenter({ dc }) {
  const live = useLive("overview", { dc }, { every: 10 });
  const aside =
    live.data &&
    html`<a href=${link("cluster", { dc })}
      >Open (${count(faults(live.data).length, "problem")})</a
    >`;
  return html`<${Panel} title="Data centre ${dc}" aside=${aside}>
    <${Loaded} live=${live}>${(overview) => html`<${NodeMap} overview=${overview} dc=${dc} />`}<//>
  <//>`;
}

export function Cluster({ overview, datacenters, parameters }) {
  const others = datacenters.filter((name) => name !== overview.datacenter);
  const event = ({ key, ...finding }) =>
    html`<li title=${finding.cause}><${Time} ms=${finding.time_ms} /><${Finding} ...${finding} /></li>`;
  return html` ${!overview.nodes.length && html`<p class="notice warning">No nodes are visible. If access control is enabled, enter a token that may read nodes and services.</p>`}
    <${Problems} ...${overview}><${Majority} overview=${overview} /><//>
    <${Figures} overview=${overview} />
    <div class="columns">
      <div>
        <${Panel} title="Data centre ${overview.datacenter}" aside="Distance shows round-trip time">
          <${NodeMap} overview=${overview} dc=${parameters.dc} />
        <//>
      </div>
      <div>
        <${Servers} overview=${overview} />
        <${Panel} title="Recent events" aside=${html`<a href=${link("history")}>All events</a>`}>
          <ol class="events">
            ${overview.events.map((entry) => event(inContext(entry, overview.events)))}
          </ol>
        <//>
      </div>
      ${others.map((dc) => html`<${OtherDatacenter} key=${dc} dc=${dc} />`)}
    </div>
    <${Nodes} nodes=${overview.nodes} />`;
}
