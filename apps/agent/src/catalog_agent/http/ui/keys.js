// The view of keys, locks and sessions.

import { useLive } from "./api.js";
import { Editor, keyPath } from "./editor.js";
import { html, link, Loaded, Panel, Table, Time } from "./parts.js";

const REFRESH_SECONDS = 5; // renewals of sessions change no index for which a query could wait

const keyLink = (key) => link("keys", { prefix: key.slice(0, key.lastIndexOf("/") + 1), key });
const sessionName = (name, id) =>
  html`${name} <code class="faint" title=${id}>${id.slice(0, 8)}</code>`;

function Folder({ prefix }) {
  const live = useLive(keyPath(prefix), { keys: true, separator: "/", stale: true });
  const folders = prefix.match(/[^/]*\//g) ?? [];
  const trail = ["All keys /", ...folders].map(
    (name, depth) =>
      html`<a href=${link("keys", { prefix: folders.slice(0, depth).join("") })}>${name}</a>${" "}`,
  );
  function cells(key) {
    const target =
      key.endsWith("/") && key !== prefix ? link("keys", { prefix: key }) : keyLink(key);
    return [html`<a href=${target}>${key.slice(prefix.length) || key}</a>`];
  }
  function open(event) {
    event.preventDefault();
    location.hash = keyLink(prefix + new FormData(event.target).get("name"));
    event.target.reset();
  }
  return html`<${Panel} title="Keys" aside=${trail}>
    <${Loaded} live=${live}>
      ${(keys) => html`<${Table} columns=${["Name"]} rows=${keys ?? []} cells=${cells} empty="There are no keys here." />`}
    <//>
    <form onSubmit=${open}>
      <label>Open or create a key${prefix && ` in ${prefix}`}<input name="name" required /></label>
      <button>Open</button>
    </form>
  <//>`;
}

function Locks({ after }) {
  const live = useLive("locks", {}, { every: REFRESH_SECONDS, after });
  const cells = ({ key, session, since_ms, ends_ms }) => [
    html`<a href=${keyLink(key)}>${key}</a>`,
    sessionName(session.name, session.id),
    session.node,
    since_ms ? html`<${Time} ms=${since_ms} />` : "unknown",
    ends_ms
      ? html`<${Time} ms=${ends_ms} /> unless renewed`
      : "on release, or when its session ends",
  ];
  return html`<${Panel}
    title="Locks"
    aside=${html`<a href=${link("history", { kind: "lock" })}>Previous holders</a>`}
  >
    <${Loaded} live=${live}>
      ${(rows) => html`<${Table} columns=${["Key", "Holder", "Node", "Held since", "Expires"]} rows=${rows} cells=${cells} empty="No locks are held." />`}
    <//>
  <//>`;
}

function Sessions({ after }) {
  const live = useLive("session/list", { stale: true }, { every: REFRESH_SECONDS, after });
  const cells = (session) => [
    sessionName(session.Name, session.ID),
    session.Node,
    session.TTL || "none",
    [...session.NodeChecks, ...(session.ServiceChecks ?? []).map((check) => check.ID)].join(", ") || "none",
    `keys are ${session.Behavior}d, with a lock delay of ${session.LockDelay / 1e9} s`,
  ];
  return html`<${Panel} title="Sessions">
    <${Loaded} live=${live}>
      ${(rows) => html`<${Table} columns=${["Session", "Node", "TTL", "Checks", "When it ends"]} rows=${rows} cells=${cells} empty="There are no sessions." />`}
    <//>
  <//>`;
}

export function Keys({ overview, parameters: { prefix = "", key } }) {
  const after = overview.events.find((event) => event.kind === "lock")?.index;
  return html`<div class="columns">
      <${Folder} prefix=${prefix} />
      ${key ? html`<${Editor} key=${key} name=${key} />` : html`<${Panel} title="Value"><p class="faint">Choose a key to see or edit its value.</p><//>`}
    </div>
    <${Locks} after=${after} />
    <${Sessions} after=${after} />`;
}
