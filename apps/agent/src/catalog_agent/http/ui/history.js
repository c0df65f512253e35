// The history view: events with time, cause and origin, and the instances at an earlier time.

import { useLive } from "./api.js";
import { inContext } from "./causes.js";
import {
  count,
  endpoint,
  Field,
  Finding,
  html,
  link,
  Loaded,
  More,
  PAGE,
  Panel,
  Search,
  Sign,
  Table,
  Time,
} from "./parts.js";

const KINDS = {
  "": "All events",
  service: "Services",
  node: "Nodes",
  raft: "Elections and voters",
  lock: "Locks",
};
const ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

export function Events({ events, service }) {
  const cells = ({ key, ...event }) => [
    html`<a href=${link("history", { service, at: event.time_ms })} title="Instances at that time"
      ><${Time} ms=${event.time_ms}
    /></a>`,
    html`<${Finding} ...${inContext(event, events)} />`,
    html`<span class="unbroken">${event.origin}</span>`,
  ];
  return html`<${Table}
    columns=${["Time", "Event and cause", "Origin"]}
    rows=${events}
    cells=${cells}
    first=${Infinity}
    empty="No matching events."
  />`;
}

function PastInstances({ time, parameters }) {
  const asked = { at: time.toISOString(), service: parameters.service, stale: true };
  const live = useLive("history/instances", asked, { every: 3600 });
  preactHooks.useEffect(() => void scrollTo(0, 0), [asked.at]);
  const cells = (instance) => [
    html`<${Sign} status=${instance.status} />${instance.id}`,
    instance.service,
    instance.node,
    html`<code>${endpoint(instance.address, instance.port)}</code>`,
  ];
  const failingFirst = (a, b) => (a.status === "passing") - (b.status === "passing");
  const aside = html`<a href=${link("history", { ...parameters, at: "" })}>Close</a>`;
  return html`<${Panel} title="Earlier instances" aside=${aside}>
    <${Loaded} live=${live}>
      ${(rows) =>
        html`<p class="notice">
            The catalog had ${count(rows.length, "instance")} at <${Time} ms=${+time} />.
          </p>
          <${Table}
            columns=${["Instance", "Service", "Node", "Address"]}
            rows=${rows.toSorted(failingFirst)}
            cells=${cells}
            first=${15}
          />`}
    <//>
  <//>`;
}

function TimeChooser({ parameters }) {
  function submit(event) {
    event.preventDefault();
    const at = +new Date(new FormData(event.target).get("at"));
    location.hash = link("history", { ...parameters, at });
  }
  return html`<form onSubmit=${submit}>
    <label
      >Instances at an earlier time<input type="datetime-local" name="at" step="1" required
    /></label>
    <button>Show</button>
  </form>`;
}

export function History({ parameters }) {
  const { search, kind, service, node, at } = parameters;
  const [limit, setLimit] = preactHooks.useState(PAGE);
  const live = useLive("history", { search, kind, service, node, limit, stale: true });
  const time = new Date(Number(at));
  return html`<div class="forms">
      <${Search}>
        <${Field} label="Search" name="search" placeholder="Any text" />
        <label
          >Kind<select name="kind" value=${kind ?? ""}>
            ${Object.entries(KINDS).map(([value, text]) => html`<option value=${value}>${text}</option>`)}
          </select></label
        >
        <${Field} label="Service" name="service" />
        <${Field} label="Node" name="node" />
      <//>
      <${TimeChooser} parameters=${parameters} />
    </div>
    ${!isNaN(time) && html`<${PastInstances} time=${time} parameters=${parameters} />`}
    <${Panel} title="Events" aside="Newest first; time zone ${ZONE}. Select a time to see its instances.">
      <${Loaded} live=${live}>
        ${(events) =>
          html`<${Events} events=${events} service=${service} />
            ${events.length >= limit && html`<${More} onClick=${() => setLimit(limit * 4)} />`}`}
      <//>
    <//>`;
}
