// The services view: all services, a search for instances, and one service in detail.

import { token, url, useLive } from "./api.js";
import { Problems } from "./cluster.js";
import { Events } from "./history.js";
import {
  count,
  endpoint,
  Field,
  html,
  link,
  Loaded,
  More,
  PAGE,
  Panel,
  Search,
  Sign,
  Table,
  Tags,
  Time,
  worst,
} from "./parts.js";

const { useState } = preactHooks;

const STATUSES = ["critical", "warning", "passing"];
const EVENTS_READ = 300; // for the times at which checks changed
const DNS_LABEL = /^[\w-]{1,63}$/;

function Summaries({ overview: { services, problems } }) {
  const flapping = new Map(
    problems.filter((problem) => problem.kind === "flapping").map((problem) => [problem.service, problem.text]),
  );
  const fails = (service) => Boolean(service.cause) || flapping.has(service.name);
  function cells(service) {
    const present = STATUSES.filter((status) => service[status]);
    return [
      html`<${Sign} status=${worst((status) => service[status] || (status === "warning" && fails(service)))} />
        <a href=${link("services", { name: service.name })}>${service.name}</a>
        ${service.name === "consul" && html`<span class="faint"> the cluster's servers, named as in Consul</span>`}`,
      html`<span class="bar"
          >${present.map((status) => html`<i class=${status} style=${{ flexGrow: service[status] }} />`)}</span
        >
        ${present.map((status) => `${service[status].toLocaleString()} ${status}`).join(", ")}`,
      html`<${Tags} tags=${service.tags} />`,
      flapping.get(service.name) ?? service.cause,
    ];
  }
  return html`<${Panel} title="Services" aside=${count(services.length, "service")}>
    <${Table}
      columns=${["Service", "Instances", "Tags", "Problem"]}
      rows=${services.toSorted((a, b) => fails(b) - fails(a))}
      cells=${cells}
      empty="No services are visible."
    />
  <//>`;
}

function Check({ check, events }) {
  const change = events.find((event) => event.check === check.CheckID || !event.before);
  const name = check.CheckID === "serfHealth" ? "Node" : check.Name;
  return html`<div class="finding">
    <${Sign} status=${check.Status} />
    <div>
      ${name}${" "}
      <span class="faint"
        >${change ? html`${check.Status} since <${Time} ms=${change.time_ms} />` : "no recorded changes"}</span
      >
      ${(check.Output || check.Notes) && html`<pre>${check.Output || check.Notes}</pre>`}
    </div>
  </div>`;
}

function Instances({ name, search, filter }) {
  const [limit, setLimit] = useState(PAGE);
  const live = useLive("instances", { service: name, search, filter, limit, stale: true });
  const after = live.headers?.get("X-Consul-Index");
  const asked = { kind: "service", service: name, limit: EVENTS_READ, stale: true };
  const history = useLive("history", asked, { every: 60, after }).data ?? [];
  const total = Number(live.headers?.get("X-Total-Count"));
  function cells({ Node, Service, Checks }) {
    const events = history.filter((event) => event.node === Node.Node && event.service_id === Service.ID);
    const shown = Checks.filter((check) => check.CheckID !== "serfHealth" || check.Status !== "passing");
    return [
      html`<${Sign}
          status=${worst((status) => Checks.some((check) => check.Status === status))}
        />
        ${name ? html`<b>${Service.ID}</b>` : html`<a href=${link("services", { name: Service.Service })}>${Service.ID}</a>`}`,
      html`<a href=${link("history", { node: Node.Node })}>${Node.Node}</a>`,
      html`<code>${endpoint(Service.Address || Node.Address, Service.Port)}</code>`,
      html`<${Tags} tags=${Service.Tags} />
        ${Service.Replication && html`<span class="faint">${Service.Replication} replication</span>`}`,
      shown.length
        ? shown.map((check) => html`<${Check} check=${check} events=${events} />`)
        : html`<span class="faint">none</span>`,
    ];
  }
  return html`<${Panel} title="Instances" aside=${live.data && count(total, "instance")}>
      <${Loaded} live=${live}>
        ${(rows) =>
          html`<${Table}
              columns=${["Instance", "Node", "Address", "Tags", "Checks"]}
              rows=${rows}
              cells=${cells}
              first=${Infinity}
              empty="No matching instances."
            />
            ${total > rows.length && html`<${More} onClick=${() => setLimit(limit * 4)} />`}`}
      <//>
    <//>
    ${
      name &&
      html`<${Panel}
        title="Recent events"
        aside=${html`<a href=${link("history", { service: name })}>All events</a>`}
      >
        <${Events} events=${history.slice(0, 8)} service=${name} />
      <//>`
    }`;
}

function Reach({ name, dc, overview: { services, datacenter, dns_domain } }) {
  const tag = services.find((service) => service.name === name)?.tags.find((label) => DNS_LABEL.test(label));
  const host = `${name}.service.${datacenter}.${dns_domain}`;
  const address = url(`health/service/${encodeURIComponent(name)}`, { passing: true }).replaceAll(
    "'",
    "%27",
  );
  const client = dc ? `catalog.at(${JSON.stringify(dc)})` : "catalog";
  const ways = {
    DNS: DNS_LABEL.test(name) && host,
    "DNS, by tag": DNS_LABEL.test(name) && tag && `${tag}.${host}`,
    Python: `instances = (await ${client}.lookup(${JSON.stringify(name)})).instances`,
    HTTP: `curl ${token.get() ? '-H "X-Consul-Token: $CATALOG_TOKEN" ' : ""}'${address}'`,
  };
  return html`<${Panel}
    title="How to reach it"
    aside=${html`<a href=${link("services")}>All services</a>`}
  >
    <dl class="ways">
      ${Object.entries(ways).map(
        ([way, text]) =>
          text &&
          html`<dt>${way}</dt>
            <dd><code>${text}</code></dd>`,
      )}
    </dl>
  <//>`;
}

export function Services({ overview, parameters: { name, search, filter, dc } }) {
  return html` ${
      name &&
      html`<${Problems} problems=${overview.problems.filter((problem) => problem.service === name)} services=${overview.services} />
        <${Reach} name=${name} dc=${dc} overview=${overview} />`
    }
    <${Search}>
      <${Field}
        label="Search"
        name="search"
        placeholder="Service, instance, node, address or tag"
      />
      <${Field} label="Filter" name="filter" placeholder='For example: "v2" in Service.Tags' />
    <//>
    ${name || search || filter ? html`<${Instances} name=${name} search=${search} filter=${filter} />` : html`<${Summaries} overview=${overview} />`}`;
}
