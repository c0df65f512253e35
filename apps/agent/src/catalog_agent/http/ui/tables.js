// The view of the tables that an application has declared.

import { useLive } from "./api.js";
import { count, Field, html, link, Loaded, More, PAGE, Panel, Search, Table, Tags } from "./parts.js";

const { useState } = preactHooks;

const REFRESH_SECONDS = 3; // the list has no index for which a query could wait

function List() {
  const live = useLive("tables", {}, { every: REFRESH_SECONDS });
  const cells = ({ name, feature, rows, indexes }) => [
    html`<a href=${link("tables", { name })}>${name}</a>`,
    feature,
    rows.toLocaleString(),
    html`<${Tags} tags=${indexes} />`,
  ];
  return html`<${Panel} title="Tables">
    <${Loaded} live=${live}>
      ${(rows) => html`<${Table} columns=${["Table", "Class", "Rows", "Fields"]} rows=${rows} cells=${cells} empty="No application tables are visible." />`}
    <//>
  <//>`;
}

function text(value) {
  if ((value ?? "") === "") return "–";
  return typeof value === "object" ? JSON.stringify(value) : String(value);
}

function Rows({ name, where }) {
  const [limit, setLimit] = useState(PAGE);
  const live = useLive(`tables/${encodeURIComponent(name)}`, { where, limit });
  function table(data) {
    if (!data) return html`<p class="faint">This table does not exist, or you do not have permission to read it.</p>`;
    const columns = [...new Set(data.rows.flatMap(Object.keys))];
    const cells = (row) => columns.map((column) => text(row[column]));
    return html`<${Table} columns=${columns} rows=${data.rows} cells=${cells} first=${Infinity} empty="There are no rows." />
      ${data.count > limit && html`<${More} onClick=${() => setLimit(limit * 4)} />`}`;
  }
  return html`<${Panel} title="Rows" aside=${live.data && count(live.data.count, "row")}>
    <${Search}><${Field} label="Where" name="where" placeholder="FIELD=VALUE or key=VALUE" /><//>
    <${Loaded} live=${live}>${table}<//>
  <//>`;
}

export const Tables = ({ parameters: { name, where } }) =>
  name ? html`<${Rows} key=${name} name=${name} where=${where} />` : html`<${List} />`;
